package stele_test

import (
	"crypto/tls"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/transport"
	"github.com/stelelog/stele/transport/httptransport"
)

// A listenerAt is in memory, and claims another address.
type listenerAt struct {
	net.Listener
	addr net.Addr
}

func (l listenerAt) Addr() net.Addr { return l.addr }

// tryOpen opens a node on a new disk in memory, and stops it.
func tryOpen(t *testing.T, cfg stele.Config) error {
	cfg.Dir = "data"
	if cfg.FS == nil {
		cfg.FS = simfs.New(1)
	}
	cfg.DiskReserve = -1
	node, err := stele.Open(t.Context(), cfg)
	if err == nil {
		node.Abort()
	}
	return err
}

func TestANodeThatOtherMachinesReachNeedsACredential(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var network pipenet.Network
		at := func(addr net.Addr) func() net.Listener {
			return func() net.Listener { return listenerAt{network.Listen("a:1"), addr} }
		}
		open := func(listen func() net.Listener, cfg stele.Config) error {
			cfg.Listener = listen()
			defer cfg.Listener.Close()
			cfg.Advertise = "a:1"
			cfg.Dialer = network.Dial
			return tryOpen(t, cfg)
		}

		for name, listen := range map[string]func() net.Listener{
			"all addresses":   at(&net.TCPAddr{Port: 1}),
			"private address": at(&net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 1}),
			"UDP":             at(&net.UDPAddr{Port: 1}),
			"HTTP":            func() net.Listener { return httptransport.Listen("127.0.0.1:1") },
		} {
			for _, unsafe := range []stele.Config{{}, {ServerTLS: new(tls.Config), ClientTLS: new(tls.Config)}} {
				err := open(listen, unsafe)
				require.ErrorAs(t, err, new(*stele.ConfigError), name)
				require.ErrorContains(t, err, "TrustNetwork", name)
			}
			require.NoError(t, open(listen, stele.Config{TrustNetwork: true}), name)
			require.NoError(t, open(listen, stele.Config{Secret: []byte("0123456789abcdef")}), name)

			_, err := transport.NewTCP(transport.TCPConfig{Listener: listen()})
			require.ErrorContains(t, err, "TrustNetwork", name)
		}

		for _, local := range []net.Addr{
			&net.TCPAddr{IP: net.IPv4(127, 0, 0, 2), Port: 1},
			&net.TCPAddr{IP: net.IPv6loopback, Port: 1},
			&net.UnixAddr{Net: "unix", Name: "/run/a.sock"},
		} {
			require.NoError(t, open(at(local), stele.Config{}), local)
		}
	})
}

func TestAnAddressToListenOnBeyondLoopbackIsRefusedBeforeItIsOpened(t *testing.T) {
	err := tryOpen(t, stele.Config{Listen: ":7942", Advertise: "127.0.0.1:7942"})
	require.ErrorAs(t, err, new(*stele.ConfigError))
	require.ErrorContains(t, err, "anyone who reaches :7942")
}

func TestTLSThatATransportWouldIgnoreIsRefused(t *testing.T) {
	secure := &tls.Config{ClientAuth: tls.RequireAndVerifyClientCert}
	own := transport.NewNetwork(0, nil).Transport("a")
	defer own.Close()
	require.ErrorContains(t, tryOpen(t, stele.Config{Transport: own, ServerTLS: secure, ClientTLS: secure}), "none when Transport is set")
}
