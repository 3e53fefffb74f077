package credwatch

import (
	"context"
	"errors"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// The addresses are only compared: nothing here listens, dials or asks DNS.
func TestWhichOpenPortsAreReported(t *testing.T) {
	names := map[string]string{"public.test": "::ffff:203.0.113.7", "private.test": "::ffff:100.64.0.7"}

	for _, tc := range []struct {
		listen, advertise string
		problems          int
	}{
		{"127.0.0.1:1", "127.0.0.1:1", 0},
		{"[::1]:1", "[::1]:1", 0},
		{"localhost:1", "public.test:1", 0},
		{"127.0.0.1:1", "203.0.113.7:1", 1},
		{":1", "127.0.0.1:1", 0},
		{"0.0.0.0:1", "10.0.0.7:1", 0},
		{"[::]:1", "[fd00::7]:1", 0},
		{":1", "[fe80::7%eth0]:1", 0},
		{":1", "node-a", 0},
		{"private.test:1", "private.test:1", 0},
		{"public.test:1", "public.test:1", 1},
		{"10.0.0.7:1", "203.0.113.7:1", 1},
		{":1", "[2001:db8::7]:1", 1},
	} {
		virtual.Test(t, func(t *testing.T) {
			lookups := 0
			port := OpenPort{tc.listen, tc.advertise, func(_ context.Context, _, host string) ([]netip.Addr, error) {
				if lookups++; lookups == 1 {
					return nil, errors.New("not published yet")
				}
				return []netip.Addr{netip.MustParseAddr(names[host])}, nil
			}}

			list := problem.NewList("a")
			port.Report(t.Context(), list)
			require.Len(t, list.Own(), tc.problems, tc)
		})
	}
}
