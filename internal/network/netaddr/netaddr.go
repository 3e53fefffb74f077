// Package netaddr classifies node addresses.
package netaddr

import (
	"errors"
	"net"
	"path/filepath"
	"strings"
)

// ErrOwn is the result of a request for another node that has reached the sender itself.
var ErrOwn = errors.New("the address leads to this node itself")

// IsSocket reports whether addr names a Unix socket: it is an absolute path, starts
// with "./" or "../", or starts with "@" for Linux's abstract namespace. A bare file
// name does not count, because it is more likely a host without its port.
func IsSocket(addr string) bool {
	for _, prefix := range []string{"/", "./", "../", "@"} {
		if rest, ok := strings.CutPrefix(addr, prefix); ok {
			return rest != ""
		}
	}
	return filepath.IsAbs(addr)
}

// IsWildcard reports whether addr is a TCP address that leaves the choice of the interface or the
// port to the system, such as ":7942", "0.0.0.0:7942" or "10.0.0.1:0". It identifies no node.
func IsWildcard(addr string) bool {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return false
	}

	ip := net.ParseIP(host)
	return host == "" || ip.IsUnspecified() || (ip != nil && port == "0")
}
