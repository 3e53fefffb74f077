//go:build integration

package server

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
)

func TestStatusPageIsServed(t *testing.T) {
	status, text := startLone(t).do(t, "GET", "/ui", "")
	require.Equal(t, 200, status)
	require.Contains(t, text, "Nodes ready")
}

func TestOnlyTheStatusPageAcceptsAPassword(t *testing.T) {
	s := &Server{config: Config{Token: "token"}, log: zap.NewNop()}
	s.token.Store(&s.config.Token)
	guarded := s.guard(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for _, c := range []struct {
		path, password, challenge string
		status                    int
	}{
		{"/ui", "token", "", 200},
		{"/ui", "wrong", `Basic realm="stele"`, 401},
		{"/topics", "token", "Bearer", 401},
	} {
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "http://localhost"+c.path, nil)
		r.SetBasicAuth("anyone", c.password)
		guarded.ServeHTTP(w, r)
		require.Equal(t, c.status, w.Code, c)
		require.Equal(t, c.challenge, w.Header().Get("WWW-Authenticate"), c)
	}
}
