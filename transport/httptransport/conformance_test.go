package httptransport_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/transport"
	"github.com/stelelog/stele/transport/httptransport"
	"github.com/stelelog/stele/transport/transporttest"
)

const maxFrame = 1 << 20

func TestConformance(t *testing.T) {
	longtest.SkipSlow(t)
	conform(t, site{})
}

func TestConformanceOverHTTPS(t *testing.T) {
	longtest.Skip(t)
	conform(t, site{https: true, middleware: withUnwrap})
}

func conform(t *testing.T, s site) {
	transporttest.Run(t, transporttest.Suite{Make: func(t *testing.T) transporttest.Network {
		return transporttest.Network{
			New: func() transport.Transport { return s.transport(t, "127.0.0.1:0") },
			Again: func(addr string) transport.Transport {
				_, hostPort, _ := strings.Cut(addr, "://")
				return s.transport(t, hostPort)
			},
			Nobody:   "http://" + freeport.Addr(t),
			MaxFrame: maxFrame,
		}
	}})
}

// A process is a transport that closes together with its server.
type process struct {
	*transport.TCP
	host *host
}

func (p process) Close() error {
	defer p.host.server.Close()
	return p.TCP.Close()
}

func (s site) transport(t testing.TB, listen string) process {
	h := s.start(t, listen)
	tcp, err := transport.NewTCP(transport.TCPConfig{
		Listener:     h.link,
		Dialer:       httptransport.Dialer(trusting()),
		TrustNetwork: true,
		MaxFrame:     maxFrame,
	})
	require.NoError(t, err)
	return process{tcp, h}
}
