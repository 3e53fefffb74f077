//go:build integration

package drills

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin"
	"github.com/stelelog/stele/topic/admin/cli"
)

// The stele command needs sockets, so it runs outside of virtual time, and its requests are passed in. The clock
// stands still while a test waits on these channels, which belong to no bubble.
var (
	commandLines = make(chan []string)
	requests     = make(chan *http.Request)
	responses    = make(chan *httptest.ResponseRecorder)
	exits        = make(chan exit)
)

type exit struct {
	status         int
	stdout, stderr string
}

// startShell serves runCommand until the test ends. It must be called in real time.
func startShell(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the handler refuses a short one
		r = r.Clone(context.Background())
		r.Body = io.NopCloser(bytes.NewReader(body))
		requests <- r

		response := <-responses
		w.Header().Set("Content-Type", response.Header().Get("Content-Type"))
		w.WriteHeader(response.Code)
		_, _ = response.Body.WriteTo(w)
	}))
	t.Cleanup(server.Close)

	go func() {
		for args := <-commandLines; args != nil; args = <-commandLines {
			var stdout, stderr strings.Builder
			status := cli.Run(t.Context(), cli.Config{HTTP: server.URL, Stdout: &stdout, Stderr: &stderr}, args)
			exits <- exit{status, stdout.String(), stderr.String()}
		}
	}()
	t.Cleanup(func() { commandLines <- nil })
}

// runCommand runs the stele command against a node.
func runCommand(t testing.TB, node *stele.Node, line string) exit {
	handler, err := admin.New(node, admin.Config{Insecure: true})
	require.NoError(t, err)
	defer handler.Close(t.Context())

	commandLines <- strings.Fields(line)
	for {
		select {
		case r := <-requests:
			w := httptest.NewRecorder()
			handler.ServeHTTP(w, r.WithContext(t.Context()))
			responses <- w
		case e := <-exits:
			return e
		}
	}
}

// printed returns the commands with a name that stele health prints for the first problem with a code.
func printed(t testing.TB, node *stele.Node, code, name string) (lines []string) {
	var list struct {
		Problems []struct{ Code, Detail, Advice string }
	}
	health := runCommand(t, node, "health -json")
	require.NoError(t, json.Unmarshal([]byte(health.stdout), &list), health.stderr)

	command := regexp.MustCompile("`stele (" + name + " [^`]*)`")
	for _, p := range list.Problems {
		if p.Code == code && lines == nil {
			for _, match := range command.FindAllStringSubmatch(p.Detail+p.Advice, -1) {
				lines = append(lines, match[1])
			}
		}
	}
	require.NotEmpty(t, lines, "no %s for %s in %s", name, code, health.stdout)
	return lines
}

func mustRun(t testing.TB, node *stele.Node, lines ...string) (stdout string) {
	for _, line := range lines {
		e := runCommand(t, node, line)
		require.Zero(t, e.status, "%s: %s", line, e.stderr)
		stdout += e.stdout
	}
	return stdout
}

func (s *stage) runPrinted(code, name string) string {
	return mustRun(s, s.Node(0), printed(s, s.Node(0), code, name)...)
}

// The table's remedies remove the cause. Here it stays, and the other way that the advice offers must work.
func TestAPrintedCommandEndsItsProblem(t *testing.T) {
	longtest.Skip(t)
	startShell(t)

	for _, c := range []struct {
		taker    string
		behavior behavior
		command  string
	}{
		{"queue", absent, "queue delete"},
		{"group", fails, "group skip"},
		{"group", timesOut, "group skip"},
		{"group", kills, "group skip"},
		{"group", absent, "group delete"},
		{"group", absent, "group seek"},
	} {
		k := takerNamed(c.taker)
		want := k.faults[slices.Index(faults[:], c.behavior)]
		onBoth(t, k, c.behavior, func(s *stage) {
			first := s.await(want)
			s.runPrinted(want.code, c.command)

			// Later records fail too, as new problems.
			same := func(p stele.Problem) bool { return p.Title == first.Title && p.Since.Equal(first.Since) }
			ended := func() bool { return !slices.ContainsFunc(s.problems(), same) }
			require.True(s, virtual.Until(time.Minute, 15*time.Second, ended), "%+v", first)
		})
	}
}
