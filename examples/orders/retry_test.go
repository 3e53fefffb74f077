//go:build integration

package main

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/topictest"
)

func serve(s *service.Service, path string) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	s.Mux.ServeHTTP(response, httptest.NewRequest(http.MethodGet, path, nil))
	return response
}

func TestARepeatedOrderHasNoEffect(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.Mkdir("mail", 0o700))

	synctest.Test(t, func(t *testing.T) {
		node := topictest.Start(t, 1).Node(0)
		s, err := service.Start(t.Context(), node, service.Config{}, setup)
		require.NoError(t, err)
		defer s.Stop(t.Context())
		byID, err := kv.Open(t.Context(), node, "orders", kv.Config{})
		require.NoError(t, err)

		var revisions []kv.Revision
		for _, item := range []string{"tea", "tea", "coffee"} {
			response := httptest.NewRecorder()
			s.Mux.ServeHTTP(response, httptest.NewRequest(http.MethodPost, "/orders", strings.NewReader(`{"ID":"17","Item":"`+item+`"}`)))
			require.Equal(t, http.StatusOK, response.Code)

			entry, err := byID.Get(t.Context(), "17")
			require.NoError(t, err)
			revisions = append(revisions, entry.Revision)
			require.Equal(t, revisions[0], entry.Revision)

			time.Sleep(20 * time.Second) // for any effect to show
			require.Equal(t, "1\n", serve(s, "/sales/tea").Body.String())
			require.Equal(t, http.StatusNotFound, serve(s, "/sales/coffee").Code)

			mail, err := os.ReadFile("mail/17")
			require.NoError(t, err)
			require.Contains(t, string(mail), "ordering tea")
		}
	})
}
