package discovery

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
)

// multihomed returns a machine with a public interface, a container bridge and a private interface.
func multihomed() machine {
	names := map[string][]netip.Addr{
		"v6":      parseIPs("2001:db8::7", "2001:db8::8"),
		"private": parseIPs("::ffff:10.9.0.7"),
		"both":    parseIPs("2001:db8::7", "10.9.0.7"),
		"second":  parseIPs("192.0.2.7", "192.0.2.2"),
		"self":    parseIPs("127.0.1.1"),
	}

	return machine{
		addrs: func() (subnets []netip.Prefix) {
			for _, text := range []string{"2001:db8::1/64", "192.0.2.1/24", "192.0.2.2/24", "172.17.0.1/16", "10.0.0.1/32"} {
				subnets = append(subnets, netip.MustParsePrefix(text))
			}
			return subnets
		},
		source: func(to netip.Addr) netip.Addr {
			for _, route := range []string{"127.0.0.1/8", "10.0.0.1/8", "192.0.2.1/0", "2001:db8::1/64"} {
				if prefix := netip.MustParsePrefix(route); prefix.Contains(to) {
					return prefix.Addr()
				}
			}
			return netip.Addr{}
		},
		lookup: func(ctx context.Context, _, host string) ([]netip.Addr, error) {
			if ip, err := netip.ParseAddr(host); err == nil {
				return []netip.Addr{ip}, nil
			}
			if host == "silent" {
				<-ctx.Done()
			}
			if names[host] == nil {
				return nil, errors.New("no such host")
			}
			return names[host], nil
		},
	}
}

func TestMachineAddr(t *testing.T) {
	for _, c := range []struct{ listen, join, want string }{
		{"", "shop:7942", "192.0.2.1:7942"},
		{":1", "shop:7942", "192.0.2.1:1"},
		{"[::]:1", "", "192.0.2.1:1"},
		{"", "[2001:db8::2]:7942", "[2001:db8::1]:7942"},
		{":1", "127.0.0.1:7942", "127.0.0.1:1"},
		{"here:1", "shop:7942", "here:1"},
		{"/run/socket", "shop:7942", "/run/socket"},
		{"", "", ""},

		{"", "v6:1", "[2001:db8::1]:1"},
		{"", "private:1", "10.0.0.1:1"},
		{":2", "10.9.0.7:1", "10.0.0.1:2"},
		{"", "both:1", "10.0.0.1:1"},
		{"", "self:1 gone:1 private:1", "10.0.0.1:1"},
		{"", "172.16.0.7:1", "192.0.2.1:1"},
		{"", "second:1", "192.0.2.2:1"},
		{":1", "192.0.2.2:1", "192.0.2.1:1"},
	} {
		require.Equal(t, c.want, multihomed().advertise(t.Context(), c.listen, strings.Fields(c.join)), "%+v", c)
	}
}

func TestASilentResolverDelaysOnlyAMachineThatHasAChoice(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		m := multihomed()
		join := []string{"silent:1", "private:1"}
		began := time.Now()
		require.Equal(t, "10.0.0.1:1", m.advertise(t.Context(), "", join))
		require.Equal(t, lookupWait, time.Since(began))

		m.addrs = func() []netip.Prefix { return multihomed().addrs()[1:2] }
		require.Equal(t, "192.0.2.1:1", m.advertise(t.Context(), "", join))
		require.Equal(t, lookupWait, time.Since(began))
	})
}

func TestRouteSource(t *testing.T) {
	loopback := netip.MustParseAddr("127.0.0.1")
	require.Equal(t, loopback, routeSource(loopback))
}
