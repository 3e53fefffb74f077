package httptransport

import (
	"cmp"
	"errors"
	"net"
	"net/url"
	"strings"

	"github.com/stelelog/stele/internal/network/netaddr"
)

// errAddress does not quote the address, which may hold a password.
var errAddress = errors.New("want host:port, or an http or https URL of one host, without a user, query or fragment")

var defaultPorts = map[string]string{
	"http":  "80",
	"https": "443",
}

// An endpoint is where a node's Listener is reached.
type endpoint struct {
	url      *url.URL // ends with Path
	hostPort string
}

// parseAddress returns the endpoint of a node's address. scheme applies if the address has none.
func parseAddress(addr, scheme string) (endpoint, error) {
	if !strings.Contains(addr, "://") {
		addr = scheme + "://" + addr
	}
	u, err := url.Parse(addr)
	if err != nil || defaultPorts[u.Scheme] == "" || u.User != nil || strings.ContainsAny(addr, "?#") {
		return endpoint{}, errAddress
	}

	// A wildcard would lead each node to itself.
	hostPort := net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), defaultPorts[u.Scheme]))
	if netaddr.IsWildcard(hostPort) {
		return endpoint{}, errAddress
	}

	u.Path = cmp.Or(u.Path, "/") // otherwise JoinPath returns a relative path
	return endpoint{u.JoinPath(Path), hostPort}, nil
}
