package server

import (
	"crypto/subtle"
	"crypto/tls"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/stelelog/stele"
)

// Access controls who may use the API.
type Access struct {
	TLS   *tls.Config // if nil, the API is plain HTTP
	Token []byte      // if nil, no token is required
	Hosts []string    // accepted in addition to the node's own names
}

// guard rejects requests for a foreign host, cross-site browser requests and
// requests without the token.
func (s *Server) guard(next http.Handler) http.Handler {
	hosts, token := s.config.hostNames(), s.config.Access.Token
	origins := http.NewCrossOriginProtection()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reject := func(status int, text string) {
			limitTime(w, r)
			writeError(w, &requestError{status, stele.OutcomeRefused, text})
		}
		switch host := hostName(r.Host); {
		case !hostAllowed(host, hosts):
			reject(http.StatusForbidden, fmt.Sprintf("host %.255q is not served: add it to the node's -http-hosts", host))
		case origins.Check(r) != nil:
			reject(http.StatusForbidden, "cross-origin browser requests are not served")
		case token != nil && r.URL.Path != "/ready" && r.URL.Path != "/in-sync" && !hasToken(r, token):
			w.Header().Set("WWW-Authenticate", "Bearer")
			if r.URL.Path == pagePath {
				w.Header().Set("WWW-Authenticate", `Basic realm="stele"`)
			}
			reject(http.StatusUnauthorized, "missing or wrong API token: use -api-token-file, or send Authorization: Bearer TOKEN")
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func hasToken(r *http.Request, want []byte) bool {
	// Browsers cannot send a bearer token. They resend a password unasked, so only the
	// read-only page accepts one.
	if _, password, ok := r.BasicAuth(); ok && r.URL.Path == pagePath {
		return subtle.ConstantTimeCompare([]byte(password), want) == 1
	}
	scheme, got, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	return strings.EqualFold(scheme, "Bearer") && subtle.ConstantTimeCompare([]byte(got), want) == 1
}

// hostAllowed prevents DNS rebinding, in which a web page points its own domain
// at this server. IP addresses and names without a dot are not such domains.
func hostAllowed(host string, known []string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil || !strings.Contains(host, ".") || slices.Contains(known, host)
}

// hostNames returns the machine's name and all host names in the configuration.
func (n *Config) hostNames() []string {
	machine, _ := os.Hostname() // empty if unknown
	names := append([]string{machine, n.HTTP}, n.Access.Hosts...)
	for _, p := range n.Peers {
		names = append(names, p.Addr, p.HTTP)
	}
	for i, name := range names {
		names[i] = hostName(name)
	}
	return names
}

// hostName returns the canonical host of host[:port].
func hostName(addr string) string {
	return strings.ToLower(strings.TrimSuffix((&url.URL{Host: addr}).Hostname(), "."))
}
