//go:build integration

package client

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestALocalTokenStaysOnItsMachine(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") == "" {
			w.WriteHeader(http.StatusUnauthorized)
		}
		_, _ = io.WriteString(w, `{"error":"no token","outcome":"refused"}`)
	}))
	defer node.Close()

	// Every address leads to that server, so nothing is looked up or dialed elsewhere.
	ask := func(addr string, localOnly bool) error {
		c := New([]string{addr}, time.Minute, Credentials{Token: "secret", TokenSource: "VARIABLE", LocalOnly: localOnly})
		defer c.Close()
		c.http.Transport = &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
			return net.Dial("tcp", node.Listener.Addr().String())
		}}
		return c.JSONFrom(t.Context(), addr, http.MethodGet, "/status", nil, nil, nil)
	}

	for _, addr := range []string{":8101", "0.0.0.0:8101", "[::]:8101", "127.0.0.1:8101", "[::1]:8101", "localhost:8101/admin"} {
		require.NoError(t, ask(addr, true), addr)
	}
	for _, addr := range []string{"b:8101", "b", "192.0.2.1:8101", "localhost.invalid:8101", "b.invalid/localhost:8101"} {
		require.ErrorContains(t, ask(addr, true), "VARIABLE is only for this machine: give -api-token-file", addr)
		require.NoError(t, ask(addr, false), addr)
	}
}
