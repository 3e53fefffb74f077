package server

import (
	"cmp"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// Undos and advice end with -http, because the shell into which they are pasted may default to another cluster.

// responseFlags returns the flags for the commands in the response to r.
func responseFlags(r *http.Request) string {
	if strings.Contains(r.Header.Get("Prefer"), api.PreferBare) {
		return ""
	}
	return httpFlag(r, r.Host, sentOverTLS(r))
}

// auditFlags returns the flags for the commands in the audit log. Another user runs those, with a token, so the
// sender of r must not choose their host. It is a configured one, or the address at which r arrived.
func (s *Server) auditFlags(r *http.Request) string {
	if host := hostName(r.Host); host == "localhost" || slices.Contains(s.config.hostNames(), host) {
		return httpFlag(r, r.Host, sentOverTLS(r))
	}
	if local, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr); ok {
		return httpFlag(r, local.String(), r.TLS != nil)
	}
	return ""
}

// sentOverTLS reports whether the sender of r used HTTPS, possibly up to a proxy.
func sentOverTLS(r *http.Request) bool {
	if r.TLS != nil {
		return true
	}
	if hint := cmp.Or(r.Header.Get("X-Forwarded-Proto"), r.Header.Get("Origin")); strings.HasPrefix(hint, "http") {
		return strings.HasPrefix(hint, "https")
	}

	// Without a port it is 80 or 443. To guess 80 wrongly would send the token in clear text.
	_, _, err := net.SplitHostPort(r.Host)
	return err != nil
}

// httpFlag returns -http, with a leading space, for the handler that serves r at a host.
func httpFlag(r *http.Request, host string, secure bool) string {
	if host == "" {
		return ""
	}

	address := host
	if secure {
		address = "https://" + host
	}
	if sent, err := url.ParseRequestURI(r.RequestURI); err == nil {
		if prefix, ok := strings.CutSuffix(sent.Path, r.URL.Path); ok {
			address += (&url.URL{Path: prefix}).EscapedPath()
		}
	}
	return " " + quote.Shell("-http", strings.ReplaceAll(address, ",", "%2C")) // a comma would begin another address
}
