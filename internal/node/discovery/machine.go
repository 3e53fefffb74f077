package discovery

import (
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
)

// lookupWait bounds the delay of a node's start by a resolver that does not respond.
const lookupWait = 2 * time.Second

// MachineName returns the machine's name without its domain, or "" if it has none.
func MachineName() string {
	host, _ := os.Hostname() // the caller reports an empty name
	name, _, _ := strings.Cut(host, ".")
	return name
}

// MachineAddr returns the address to advertise for a listen address that is empty or has no specific host.
// The port defaults to that of join[0]. If it cannot complete listen, it returns it unchanged.
//
// On a machine with several addresses, it resolves the names in join, for at most lookupWait. It does
// not if the host has a Dialer, which may give them a meaning of its own.
func MachineAddr(ctx context.Context, listen string, join []string, hasDialer bool) string {
	m := machine{
		addrs:  interfaceAddrs,
		source: routeSource,
	}
	if !hasDialer {
		m.lookup = net.DefaultResolver.LookupNetIP
	}
	return m.advertise(ctx, listen, join)
}

// A machine is the network configuration that the operating system reports.
type machine struct {
	addrs  func() []netip.Prefix
	source func(to netip.Addr) netip.Addr
	lookup func(ctx context.Context, network, host string) ([]netip.Addr, error) // nil if join must not be interpreted
}

func (m machine) advertise(ctx context.Context, listen string, join []string) string {
	var joinHost, joinPort string
	if len(join) > 0 {
		joinHost, joinPort, _ = net.SplitHostPort(join[0])
	}
	host, port, _ := net.SplitHostPort(listen)
	if listen == "" {
		port = joinPort
	}

	anyHost := host == "" || net.ParseIP(host).IsUnspecified()
	switch {
	case !anyHost || port == "":
		return listen
	case joinHost == "localhost" || net.ParseIP(joinHost).IsLoopback(): // the cluster is on this machine
		return net.JoinHostPort(joinHost, port)
	}

	subnets := m.addrs()
	if len(subnets) == 0 {
		return listen
	}
	var own []netip.Addr
	for _, subnet := range subnets {
		own = append(own, subnet.Addr())
	}

	first := oneFamily(own, strings.Contains(joinHost, ":"))[0]
	chosen := first
	if facing := m.facing(ctx, own, join); len(facing) > 0 {
		chosen = oneFamily(facing, first.Is6())[0]
	}

	// A second address in one subnet may be a floating one. A node that listens on both does not need it.
	if listen != "" && subnets[slices.Index(own, first)].Contains(chosen) {
		chosen = first
	}
	return net.JoinHostPort(chosen.String(), port)
}

// facing returns those of the machine's own addresses that join lists, or if there are none, those from
// which it would connect to the listed ones. It keeps their order, since that of a DNS response varies.
func (m machine) facing(ctx context.Context, own []netip.Addr, join []string) []netip.Addr {
	if len(own) == 1 || m.lookup == nil {
		return nil
	}
	among := func(ips []netip.Addr) []netip.Addr {
		return slices.DeleteFunc(slices.Clone(own), func(ip netip.Addr) bool { return !slices.Contains(ips, ip) })
	}

	peers := m.resolveAll(ctx, join)
	if listed := among(peers); len(listed) > 0 {
		return listed
	}

	var sources []netip.Addr
	for _, peer := range peers {
		sources = append(sources, m.source(peer))
	}
	return among(sources)
}

// resolveAll returns the IP addresses behind join. It leaves out names that fail, since discovery may not work yet.
func (m machine) resolveAll(ctx context.Context, join []string) []netip.Addr {
	ctx, cancel := clock.CancelAfter(ctx, lookupWait)
	defer cancel()

	results := make([][]netip.Addr, len(join))
	var lookups sync.WaitGroup
	for i, addr := range join {
		host, _, _ := net.SplitHostPort(addr)
		lookups.Go(func() { results[i], _ = m.lookup(ctx, "ip", host) })
	}
	lookups.Wait()

	ips := slices.Concat(results...)
	for i, ip := range ips {
		ips[i] = ip.Unmap()
	}
	return ips
}

// routeSource returns the local address of the route to an address, or the zero value if there is none.
// Connecting a UDP socket sends nothing, so the port does not matter.
func routeSource(to netip.Addr) netip.Addr {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, 9)))
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()

	local, _ := conn.LocalAddr().(*net.UDPAddr)
	return local.AddrPort().Addr().Unmap()
}

// interfaceAddrs returns the addresses that other machines might reach, in the order of their interfaces.
func interfaceAddrs() (subnets []netip.Prefix) {
	interfaces, _ := net.Interfaces() // without a result, the node asks for Config.Advertise
	for _, in := range interfaces {
		if in.Flags&net.FlagUp == 0 || in.Flags&net.FlagLoopback != 0 {
			continue
		}

		addrs, _ := in.Addrs()
		for _, addr := range addrs {
			if prefix, err := netip.ParsePrefix(addr.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
				subnets = append(subnets, prefix)
			}
		}
	}
	return subnets
}
