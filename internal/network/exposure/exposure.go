// Package exposure decides whether strangers on other machines could use a port.
package exposure

import (
	"crypto/tls"
	"net"
	"net/netip"
	"strings"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/hostcall"
)

// IsLoopback reports whether only this machine reaches a listener at a host:port. It resolves no name
// but "localhost", because the result of a lookup can change before the listener is opened.
func IsLoopback(hostPort string) bool {
	host, _, _ := net.SplitHostPort(hostPort)
	ip, _ := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || ip.IsLoopback()
}

// Of returns the address of a port, and whether other machines may reach it. The port is the
// listener, or else the address to listen on. With neither, there is no port.
func Of(listener net.Listener, listen string) (addr string, exposed bool) {
	if listener == nil {
		return listen, listen != "" && !IsLoopback(listen)
	}

	optional := hostcall.NewSite(zap.NewNop(), "Listener.Addr") // with an advertised address, a listener works without it
	optional.Run(func() { addr, exposed = ofAddr(listener.Addr()) })
	return addr, exposed
}

func ofAddr(addr net.Addr) (_ string, exposed bool) {
	switch addr.(type) {
	case *net.TCPAddr, *net.UDPAddr:
		return addr.String(), !IsLoopback(addr.String())
	}

	// A listener on the host's HTTP or gRPC server knows only the address that it advertises, and not
	// where that server listens. Any other network is a Unix socket, or is the host's own to guard.
	return addr.String(), addr.Network() == "http" || addr.Network() == "grpc"
}

// VerifiesPeers reports whether a server with these settings may reject a stranger. Otherwise it only
// encrypts: the weaker values of ClientAuth admit a peer that has no certificate, or a self-signed one.
func VerifiesPeers(s *tls.Config) bool {
	if s == nil {
		return false
	}

	hostVerifies := s.ClientAuth != tls.NoClientCert && (s.VerifyPeerCertificate != nil || s.VerifyConnection != nil)
	return s.ClientAuth == tls.RequireAndVerifyClientCert || s.GetConfigForClient != nil || hostVerifies
}
