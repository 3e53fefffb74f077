//go:build integration

package server

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMalformedRequestsChangeNothing(t *testing.T) {
	l := startLone(t)
	for _, c := range []struct{ request, body string }{
		{"DELETE /topics/t?grace=72h;timeout=5s", ""},
		{"DELETE /topics/t?grace=72h%", ""},
		{"DELETE /topics/t?grace=", ""},
		{"DELETE /topics/t?grace=0&grace=72h", ""},
		{"DELETE /topics/t?Grace=72h", ""},
		{"DELETE /topics/t", "grace=72h"},
		{"POST /topics/t/records?partition=1;timeout=5s", "a\n"},
		{"PUT /topics/t/retention", `{"keep_bytes": 1}000000}`},
	} {
		t.Run(c.request, func(t *testing.T) {
			l.do(t, "POST", "/topics/t", "")
			_, before := l.do(t, "GET", "/topics/t", "")
			method, path, _ := strings.Cut(c.request, " ")
			status, text := l.do(t, method, path, c.body)
			require.Equal(t, 400, status, text)
			_, after := l.do(t, "GET", "/topics/t", "")
			require.Equal(t, before, after)
		})
	}
}

func TestHostAndOriginChecks(t *testing.T) {
	l := startLone(t)
	for header, want := range map[string]int{
		"Host: other.example":           403,
		"Host: localhost.example:8101":  403,
		"Host: 127.0.0.1.example":       403,
		"Origin: https://other.example": 403,
		"Origin: null":                  403,
		"Sec-Fetch-Site: cross-site":    403,
		"Sec-Fetch-Site: same-origin":   200,
		"Host: LOCALHOST:8101":          200,
		"Host: [::1]:8101":              200,
		"Host: node-a":                  200,
	} {
		req, err := http.NewRequest("POST", l.url+"/metadata/leader?to=a", nil)
		require.NoError(t, err)
		name, value, _ := strings.Cut(header, ": ")
		req.Header.Set(name, value)
		req.Host = req.Header.Get("Host")
		req.Close = true
		resp, err := http.DefaultClient.Do(req)
		require.NoError(t, err)
		resp.Body.Close()
		require.Equal(t, want, resp.StatusCode, header)
	}
}

func TestConfiguredHostsAreAllowed(t *testing.T) {
	config := Config{Peers: []Peer{{HTTP: "peer.example:8101/admin"}}, Hosts: []string{"api.example:8101", "Proxy.example"}}
	for host, want := range map[string]bool{"api.example": true, "peer.example.:80": true, "proxy.example:443": true, "x.api.example": false} {
		require.Equal(t, want, hostAllowed(hostName(host), config.hostNames()), host)
	}
}
