package kafka

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/auth"
)

// A listenerAt is in memory, and claims a TCP address.
type listenerAt struct {
	net.Listener
	ip net.IP
}

func (l listenerAt) Addr() net.Addr { return &net.TCPAddr{IP: l.ip, Port: 9092} }

func (f *fixture) serveBriefly(ip net.IP, cfg Config) error {
	ctx, cancel := context.WithTimeout(f.ctx, time.Second)
	defer cancel()
	cfg.Advertise = "kafka:9092"
	return Serve(ctx, f.Node(0), listenerAt{newPipeListener(1), ip}, cfg)
}

func TestAListenerBeyondLoopbackMustSayWhoMayUseIt(t *testing.T) {
	nobody := func(context.Context, auth.Access) bool { return false }

	run(t, 1, func(t *testing.T, f *fixture) {
		for _, ip := range []net.IP{net.IPv6unspecified, net.IPv4(10, 0, 0, 1)} {
			err := f.serveBriefly(ip, Config{})
			require.ErrorAs(t, err, new(*stele.InvalidError))
			require.ErrorContains(t, err, "AllowAnonymous")
		}

		require.NoError(t, f.serveBriefly(net.IPv6loopback, Config{}))
		for _, cfg := range []Config{
			{AllowAnonymous: true},
			{Authorize: nobody},
			{Authenticate: func(context.Context, string, string) error { return errLogin }},
			{AuthenticateToken: func(context.Context, string) (string, error) { return "", errLogin }},
		} {
			require.NoError(t, f.serveBriefly(net.IPv6unspecified, cfg))
		}
	})

	run(t, 1, func(t *testing.T, f *fixture) {
		require.NoError(t, f.serveBriefly(net.IPv6unspecified, Config{}))
	}, func(cfg *stele.Config) { cfg.Authorize = nobody })
}
