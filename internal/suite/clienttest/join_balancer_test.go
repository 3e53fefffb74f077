//go:build integration

package clienttest

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// The transport keeps a connection whose dial was slow for a minute, but that may have reached a node that cannot help.
func TestAJoinerGetsPastABackendThatCannotHelp(t *testing.T) {
	cases := map[string]struct {
		backends  []string // in rotation; "hung" never connects
		slowDials int64
		limit     time.Duration
	}{
		"one slow dial reaches the joiner":       {[]string{"joiner", "a"}, 1, 10 * time.Second},
		"one slow dial reaches a waiting node":   {[]string{"waiting", "a"}, 1, 10 * time.Second},
		"two slow dials":                         {[]string{"joiner", "waiting", "a"}, 2, 15 * time.Second},
		"a backend hangs":                        {[]string{"hung", "a"}, 0, 15 * time.Second},
		"all dials are slow, and reach a member": {[]string{"a"}, 1000, 10 * time.Second},
		"all dials are slow":                     {[]string{"joiner", "a"}, 1000, 90 * time.Second},
	}

	for name, test := range cases {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				var network pipenet.Network
				open := func(cfg stele.Config) *stele.Node {
					cfg.Listener = network.Listen(cfg.Name + ":1")
					cfg.Secret = wanSecret
					cfg.Dir = "data"
					cfg.FS = simfs.New(1)
					cfg.JournalBytes = 1 << 20
					cfg.DiskReserve = -1
					cfg.Logger = zap.NewNop()

					n := must(stele.Open(t.Context(), cfg))
					t.Cleanup(n.Abort)
					return n
				}

				a := open(stele.Config{Name: "a", InitialMembers: wanPeers[:1], Dialer: network.DialFrom("a:1")})
				require.NoError(t, a.WaitReady(t.Context()))
				open(stele.Config{Name: "waiting", Join: []string{"nobody:1"}, Dialer: network.DialFrom("waiting:1")})

				var dials atomic.Int64
				viaBalancer := func(ctx context.Context, kind, addr string) (net.Conn, error) {
					if addr != "balancer:1" {
						return network.DialFrom("joiner:1")(ctx, kind, addr)
					}

					n := dials.Add(1) - 1
					backend := test.backends[n%int64(len(test.backends))]
					var delay time.Duration
					switch {
					case backend == "hung":
						delay = time.Hour
					case n < test.slowDials:
						delay = 2500 * time.Millisecond
					}

					if err := clock.Sleep(ctx, delay, nil); err != nil {
						return nil, err
					}
					return network.DialFrom("joiner:1")(ctx, kind, backend+":1")
				}

				joiner := open(stele.Config{Name: "joiner", Join: []string{"balancer:1"}, Dialer: viaBalancer})
				began := time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), test.limit)
				defer cancel()
				require.NoError(t, joiner.WaitReady(ctx))
				t.Logf("it joined after %v", time.Since(began))
			})
		})
	}
}
