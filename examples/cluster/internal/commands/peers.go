package commands

import (
	"fmt"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/cluster/internal/server"
)

// Three nodes on this machine: what all commands take if they are told nothing.
const (
	defaultPeers = "a=127.0.0.1:7101@127.0.0.1:8101,b=127.0.0.1:7102@127.0.0.1:8102,c=127.0.0.1:7103@127.0.0.1:8103"
	defaultHTTP  = "127.0.0.1:8101,127.0.0.1:8102,127.0.0.1:8103"
)

// parsePeers reads name=addr[@http],...; the library judges names and addresses.
func parsePeers(s string) ([]server.Peer, error) {
	var peers []server.Peer
	for _, item := range strings.Split(s, ",") {
		name, addr, ok := strings.Cut(strings.TrimSpace(item), "=")
		if !ok {
			return nil, &usageError{fmt.Sprintf("-peers: %q is not name=host:port or name=host:port@http-host:port", item)}
		}
		addr, http, _ := strings.Cut(addr, "@")
		peers = append(peers, server.Peer{Peer: stele.Peer{Name: name, Addr: addr}, HTTP: http})
	}
	return peers, nil
}

func namesOf(peers []server.Peer) string {
	names := make([]string, len(peers))
	for i, p := range peers {
		names[i] = p.Name
	}
	return strings.Join(names, ", ")
}

// httpAddr accepts host:port, also as a URL without a path, and returns host:port and
// the scheme, if any.
func httpAddr(s string) (addr, scheme string, err error) {
	scheme, addr, isURL := strings.Cut(s, "://")
	if scheme = strings.ToLower(scheme); !isURL {
		scheme, addr = "", s
	}
	addr = strings.TrimSuffix(addr, "/")
	if addr == "" || strings.ContainsAny(addr, "/?#@ ") || isURL && scheme != "http" && scheme != "https" {
		return "", "", &usageError{"-http: want host:port, or an http:// or https:// URL without a user or a path"}
	}
	return addr, scheme, nil
}

// splitAddrs reads addr,addr,...
func splitAddrs(s string) []string {
	var addrs []string
	for _, a := range strings.Split(s, ",") {
		if a = strings.TrimSpace(a); a != "" {
			addrs = append(addrs, a)
		}
	}
	return addrs
}
