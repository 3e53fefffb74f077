//go:build integration

package main

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/service"
)

// runShop runs the service on node 0 in virtual time. call returns the status of a request.
func runShop(t *testing.T, nodes int, test func(f *feature.Fixture, call func(method, path, body string) int)) {
	t.Chdir(t.TempDir())
	feature.Run(t, nodes, func(f *feature.Fixture) {
		f.Allow(2 * time.Hour)
		s, err := service.Start(f.Ctx, f.Node(0), service.Config{}, setup)
		require.NoError(f, err)
		defer s.Stop(f.Ctx)

		test(f, func(method, path, body string) int {
			response := httptest.NewRecorder()
			s.Mux.ServeHTTP(response, httptest.NewRequest(method, path, strings.NewReader(body)))
			return response.Code
		})
	})
}

func TestAnEmailOutlastsAnOutageOfAnHour(t *testing.T) {
	longtest.Skip(t)
	runShop(t, 1, func(f *feature.Fixture, call func(method, path, body string) int) {
		require.Equal(f, http.StatusOK, call("POST", "/orders", `{"ID":"17"}`))
		time.Sleep(time.Hour)
		require.Empty(f, f.Read(failedEmails))

		require.NoError(f, os.Mkdir("mail", 0o700))
		time.Sleep(2 * time.Minute) // twice the longest delay
		require.FileExists(f, "mail/17")
		require.Empty(f, f.Read(emails.Name), "a finished job is deleted")
	})
}

func TestEveryDeclaredTopicIsBounded(t *testing.T) {
	runShop(t, 1, func(f *feature.Fixture, _ func(method, path, body string) int) {
		time.Sleep(time.Minute) // for the declarations of the recurring job
		for _, topic := range f.Node(0).Topics() {
			ofLibrary := strings.HasPrefix(topic.Name, "_stele.") || strings.HasPrefix(topic.Name, "recurring.") // snapshots and DeleteFinished bound these
			require.True(f, ofLibrary || !topic.Config.Retention.IsZero(), topic.Name)
		}
	})
}

func TestMalformedRecordsDoNotStopTheCount(t *testing.T) {
	runShop(t, 1, func(f *feature.Fixture, call func(method, path, body string) int) {
		f.Write(orders.Name, stele.PartitionOf([]byte("17"), 4), feature.Words("junk {}")...)
		require.Equal(f, http.StatusOK, call("POST", "/orders", `{"ID":"17","Item":"tea"}`))

		f.Allow(time.Minute)
		f.Until("the order is counted", func() bool { return call("GET", "/sales/tea", "") == http.StatusOK })
		require.Equal(f, "junk {}", f.Text(uncounted))
	})
}

func TestRequestsEndWithoutAQuorum(t *testing.T) {
	longtest.SkipSlow(t)
	runShop(t, 3, func(f *feature.Fixture, call func(method, path, body string) int) {
		require.Equal(f, http.StatusOK, call("POST", "/orders", `{"ID":"17"}`))
		f.Kill(1)
		f.Kill(2)

		began := time.Now()
		require.Equal(f, http.StatusServiceUnavailable, call("POST", "/orders", `{"ID":"18"}`), "the commit was never sent")
		require.Equal(f, http.StatusServiceUnavailable, call("GET", "/orders/17", ""))
		require.LessOrEqual(f, time.Since(began), 2*callTimeout+time.Second)
	})
}
