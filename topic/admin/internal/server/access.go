package server

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
)

// Access is what a user may do, or what an operation requires. See admin.Access.
type Access uint8

const (
	Describe Access = iota
	Read
	Change
)

func (a Access) String() string { return [...]string{"describe", "read", "change"}[min(a, Change)] }

// A User is the sender of a request.
type User struct {
	Name   string
	Access Access
}

type userKey struct{}

// UserOf returns the user of a request that has passed the guard.
func UserOf(ctx context.Context) User {
	u, _ := ctx.Value(userKey{}).(User)
	return u
}

// guard rejects requests for a foreign host, cross-site browser requests and
// unauthenticated requests.
func (s *Server) guard(next http.Handler) http.Handler {
	hosts := s.config.hostNames()
	origins := http.NewCrossOriginProtection()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reject := func(status int, text string, cause error) {
			s.log.Info("request denied", zap.String("from", r.RemoteAddr), zap.String("request", fmt.Sprintf("%.16s %.255s", r.Method, r.URL.Path)),
				zap.String("reason", text), zap.Error(cause))
			limitTime(w, r)
			writeError(w, &requestError{status, stele.OutcomeRefused, text})
		}

		if host := hostName(r.Host); !hostAllowed(host, hosts) {
			reject(http.StatusForbidden, fmt.Sprintf("host %.255q is not served: add it to the node's -http-hosts, or to admin.Config.Hosts",
				host), nil)
			return
		}
		if origins.Check(r) != nil {
			reject(http.StatusForbidden, "cross-origin browser requests are not served", nil)
			return
		}

		switch user, err := s.authenticate(r); {
		case err != nil:
			w.Header().Set("WWW-Authenticate", "Bearer")
			if isPage(r) && s.config.Token != "" {
				w.Header().Set("WWW-Authenticate", `Basic realm="stele"`)
			}

			text := "missing or wrong API token: use -api-token-file or -cert-dir, or send Authorization: Bearer TOKEN"
			if r.URL.Path == metricsPath && s.config.Token != "" {
				text += "; for a scraper, get one that allows nothing else with `stele metrics-token`"
			}
			reject(http.StatusUnauthorized, text, err)
		case !s.config.Insecure && mayBeForged(r):
			reject(http.StatusForbidden, "a change without a bearer token needs an Origin header that matches its host", nil)
		default:
			next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), userKey{}, user)))
		}
	})
}

func (s *Server) authenticate(r *http.Request) (User, error) {
	switch {
	case s.config.Insecure:
		return User{"anonymous", Change}, nil
	case isProbe(r.URL.Path):
		return User{"anonymous", Describe}, nil
	case s.config.Token != "" && hasToken(r, *s.token.Load()):
		return User{"token", Change}, nil
	case s.config.Token != "" && r.URL.Path == metricsPath && hasToken(r, metricsTokenOf(*s.token.Load())):
		return User{"metrics", Describe}, nil
	case s.config.Authenticate != nil:
		user, err := s.config.Authenticate(r)
		if err == nil && user.Access > Change {
			err = fmt.Errorf("admin: User.Access is %d: want Describe, Read or Change", user.Access)
		}
		return user, err
	}
	return User{}, errors.New("no valid token")
}

// SetToken replaces the token. It reports whether the server has one.
func (s *Server) SetToken(token string) bool {
	s.token.Store(&token)
	return s.config.Token != ""
}

func bearer(r *http.Request) (token string, ok bool) {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	return token, strings.EqualFold(scheme, "Bearer")
}

func hasToken(r *http.Request, token string) bool {
	got, ok := bearer(r)
	if !ok && isPage(r) { // browsers cannot send a bearer token
		_, got, ok = r.BasicAuth()
	}
	a := sha256.Sum256([]byte(got))
	b := sha256.Sum256([]byte(token))
	return ok && subtle.ConstantTimeCompare(a[:], b[:]) == 1
}

// isPage reports whether a request is for a page that browsers open.
func isPage(r *http.Request) bool {
	path := r.URL.Path
	return path == "/" || path == pagePath || path == "/console" || strings.HasPrefix(path, "/console/")
}

func isProbe(path string) bool { return path == "/ready" || path == "/in-sync" }

// mayBeForged reports whether a request can change something, has credentials that a browser
// sends unasked, and does not say where it comes from. http.CrossOriginProtection lets those pass.
func mayBeForged(r *http.Request) bool {
	_, deliberate := bearer(r)
	safe := r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions
	return !safe && !deliberate && r.Header.Get("Origin") == "" && r.Header.Get("Sec-Fetch-Site") == ""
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
	names := append([]string{machine}, n.Hosts...)
	for _, p := range n.Peers {
		names = append(names, p.Addr, p.HTTP)
	}
	for i, name := range names {
		names[i] = hostName(name)
	}
	return names
}

// hostName returns the canonical host of host[:port][/prefix].
func hostName(addr string) string {
	addr, _, _ = strings.Cut(addr, "/")
	return strings.ToLower(strings.TrimSuffix((&url.URL{Host: addr}).Hostname(), "."))
}
