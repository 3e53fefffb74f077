package credwatch

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/network/exposure"
)

// lookupRetry is the time between attempts to resolve a node's own name, which may be published after its start.
const lookupRetry = time.Minute

// An OpenPort is a member's TCP port on which it authenticates no peer.
type OpenPort struct {
	Listen    string
	Advertise string
	Lookup    func(ctx context.Context, network, host string) ([]netip.Addr, error) // as net.Resolver.LookupNetIP
}

// Report lists a lasting problem if the advertised address is public. It returns once it knows, or when ctx ends.
func (p OpenPort) Report(ctx context.Context, list *problem.List) {
	ips, err := p.advertised(ctx)
	for err != nil && clock.Sleep(ctx, lookupRetry, nil) == nil {
		ips, err = p.advertised(ctx)
	}

	if slices.ContainsFunc(ips, isPublic) {
		report(list.Track(problem.NodeUnauthenticated), fmt.Errorf("it advertises %s", p.Advertise))
	}
}

// advertised returns the IP addresses at which the node says that it can be reached.
func (p OpenPort) advertised(ctx context.Context) ([]netip.Addr, error) {
	host, _, _ := net.SplitHostPort(p.Advertise) // with a Dialer, an address may be any text
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip}, nil // even if the node listens on loopback, behind a forwarded port
	}
	if host == "" || exposure.IsLoopback(p.Listen) {
		return nil, nil // a cluster on one machine needs no DNS
	}
	return p.Lookup(ctx, "ip", host)
}

// unrouted lists the ranges that pod networks and VPNs use besides the private ones.
var unrouted = []netip.Prefix{
	netip.MustParsePrefix("100.64.0.0/10"),
	netip.MustParsePrefix("198.18.0.0/15"),
	netip.MustParsePrefix("240.0.0.0/4"),
}

func isPublic(ip netip.Addr) bool {
	ip = ip.Unmap()
	isUnrouted := slices.ContainsFunc(unrouted, func(p netip.Prefix) bool { return p.Contains(ip) })
	return ip.IsGlobalUnicast() && !ip.IsPrivate() && !isUnrouted
}
