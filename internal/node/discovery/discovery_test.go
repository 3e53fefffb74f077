package discovery

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func newSource(cfg Config) *Source {
	cfg.CheckAddr = func(addr string) bool { return addr != "" }
	cfg.Logger = zap.NewNop()
	return New(cfg)
}

func parseIPs(texts ...string) (ips []netip.Addr) {
	for _, text := range texts {
		ips = append(ips, netip.MustParseAddr(text))
	}
	return ips
}

func fakeLookup(_ context.Context, _, host string) ([]netip.Addr, error) {
	switch host {
	case "many":
		return parseIPs("::ffff:192.0.2.2", "2001:db8::1", "192.0.2.1"), nil
	case "one":
		return parseIPs("192.0.2.3", "2001:db8::3"), nil
	}
	return nil, errors.New("no such host")
}

func TestNameStandsForEachMachineOnce(t *testing.T) {
	addrs, err := newSource(Config{Join: []string{"many:1", "one:1", "gone:1", "192.0.2.1:1"}, Lookup: fakeLookup}).List(t.Context())
	require.EqualError(t, err, "no such host")
	require.Equal(t, []string{"192.0.2.1:1", "192.0.2.2:1", "gone:1", "one:1"}, addrs)
}

func TestALookupMayTakeFifteenSeconds(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		slow := func(ctx context.Context, network, host string) ([]netip.Addr, error) {
			if err := clock.Sleep(ctx, 15*time.Second, nil); err != nil {
				return nil, err
			}
			return fakeLookup(ctx, network, host)
		}

		addrs, err := newSource(Config{Join: []string{"many:1"}, Lookup: slow}).List(t.Context())
		require.NoError(t, err)
		require.Equal(t, []string{"192.0.2.1:1", "192.0.2.2:1"}, addrs)
	})
}

type connTo struct {
	net.Conn
	remote string
}

func (c connTo) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.remote))
}

func TestNameIsResolvedOnlyIfTheDialerAgrees(t *testing.T) {
	for remote, want := range map[string][]string{
		"192.0.2.2:1":    {"192.0.2.1:1", "192.0.2.2:1"},
		"192.0.2.2:1080": {"many:1"},
		"192.0.2.9:1":    {"many:1"},
	} {
		s := newSource(Config{Join: []string{"many:1"}, Lookup: fakeLookup})
		dial := s.ObserveDialer(func(context.Context, string, string) (net.Conn, error) { return connTo{remote: remote}, nil })
		_, err := dial(t.Context(), "tcp", "many:1")
		require.NoError(t, err)

		addrs, err := s.List(t.Context())
		require.NoError(t, err)
		require.Equal(t, want, addrs)
	}
}

func TestBrokenCallbackLeavesTheEarlierAddresses(t *testing.T) {
	for says, fail := range map[string]func(*testing.T){
		"panicked":            func(*testing.T) { panic("broken") },
		"ended its goroutine": func(*testing.T) { runtime.Goexit() },
		"16 calls":            func(t *testing.T) { <-t.Context().Done() },
	} {
		virtual.Test(t, func(t *testing.T) {
			var calls atomic.Int32
			s := newSource(Config{Discover: func(context.Context) ([]string, error) {
				if calls.Add(1) > 1 {
					fail(t)
				}
				return []string{"a"}, nil
			}})
			go s.Run(t.Context())

			for range 200 {
				began := time.Now()
				require.Equal(t, []string{"a"}, s.Recent(t.Context()))
				require.LessOrEqual(t, time.Since(began), refreshWait)
			}
			require.ErrorContains(t, s.Err(), says)
		})
	}
}

func TestOmittedAddressesAreAnError(t *testing.T) {
	listed := []string{"a", ""}
	s := newSource(Config{Discover: func(context.Context) ([]string, error) { return listed, nil }})
	addrs, err := s.List(t.Context())
	require.ErrorContains(t, err, `discovery lists ""`)
	require.Equal(t, []string{"a"}, addrs)

	for i := range MaxAddrs {
		listed = append(listed, fmt.Sprint(i))
	}
	addrs, err = s.List(t.Context())
	require.ErrorContains(t, err, "1025 addresses")
	require.Len(t, addrs, MaxAddrs)
}
