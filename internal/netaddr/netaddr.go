// Package netaddr classifies node addresses.
package netaddr

import (
	"path/filepath"
	"strings"
)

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
