package discovery

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strconv"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/hostcall"
)

type dialer = func(ctx context.Context, network, addr string) (net.Conn, error)

// ObserveDialer wraps the host's Dialer, which may be nil. It must precede all other calls.
//
// A Dialer may give names a meaning of its own, as a proxy does. So the Source resolves a name only
// after the Dialer has connected to its port directly, and uses the result only if it agrees.
func (s *Source) ObserveDialer(dial dialer) dialer {
	if dial == nil {
		return nil
	}
	s.hasDialer = true
	optional := hostcall.NewSite(zap.NewNop(), "RemoteAddr") // a host's connection works without it

	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil || !slices.Contains(s.cfg.Join, addr) {
			return conn, err
		}

		var remote *net.TCPAddr
		optional.Run(func() { remote, _ = conn.RemoteAddr().(*net.TCPAddr) })
		_, port, _ := net.SplitHostPort(addr)
		if remote != nil && strconv.Itoa(remote.Port) == port {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.mu.dialed[addr] = remote.AddrPort().Addr().Unmap()
		}
		return conn, nil
	}
}

// resolve returns an address for each machine behind addr. If it knows of only one, that is addr itself,
// for which a certificate may have been issued.
func (s *Source) resolve(ctx context.Context, addr string) ([]string, error) {
	s.mu.Lock()
	dialed, direct := s.mu.dialed[addr]
	s.mu.Unlock()

	host, port, err := net.SplitHostPort(addr)
	isName := err == nil && net.ParseIP(host) == nil
	if !isName || s.cfg.Lookup == nil || (s.hasDialer && !direct) {
		return []string{addr}, nil
	}

	ips, err := s.cfg.Lookup(ctx, "ip", host)
	agrees := slices.ContainsFunc(ips, func(ip netip.Addr) bool { return ip.Unmap() == dialed })
	if s.hasDialer && !agrees {
		return []string{addr}, nil
	}

	own, _ := netip.ParseAddrPort(s.cfg.Advertise) // a name counts as IPv4
	if ips = oneFamily(ips, own.Addr().Is6()); len(ips) < 2 {
		return []string{addr}, err
	}

	var addrs []string
	for _, ip := range ips {
		addrs = append(addrs, net.JoinHostPort(ip.String(), port))
	}
	return addrs, nil
}

// oneFamily returns the addresses of the preferred IP version, or if there are none, the others. A
// machine that has both usually listens on only one.
func oneFamily(ips []netip.Addr, preferV6 bool) []netip.Addr {
	var preferred, others []netip.Addr
	for _, ip := range ips {
		if ip = ip.Unmap(); ip.Is6() == preferV6 {
			preferred = append(preferred, ip)
		} else {
			others = append(others, ip)
		}
	}

	if len(preferred) == 0 {
		return others
	}
	return preferred
}
