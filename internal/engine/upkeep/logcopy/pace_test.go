package logcopy_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// Concurrent log copies share a node's rate limit, both when it receives and when it sends.
//
// Property: R24
func TestLogCopiesShareTheRateLimit(t *testing.T) {
	const rate = 1 << 20
	for _, what := range []string{"of two senders", "of one sender"} {
		t.Run(what, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := rig.StartForMoves(t, 5, 1, func(cfg *topic.Config) { cfg.FillBytesPerSecond = rate })
				_, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Partitions: 12, Replicas: 1})
				require.NoError(t, err)
				home := func(p uint32) raftlog.NodeID { return c.On("orders", p)[0] }
				other := uint32(1) // moved concurrently with the first
				for (home(other) == home(0)) != (what == "of one sender") {
					other++
				}
				to := map[uint32]raftlog.NodeID{}
				for id := raftlog.NodeID(1); id <= 5; id++ {
					if id == home(0) || id == home(other) {
						continue
					}
					if to[0] == 0 {
						to[0] = id
					}
					if what == "of two senders" {
						to[other] = to[0]
					} else {
						to[other] = id
					}
				}
				loads := map[uint32]*rig.Steady{}
				for p := range to {
					loads[p] = c.Node(home(p)).ProduceSteadily(t, "orders", p, 20_000)
				}
				rig.Pass(300 * time.Millisecond)
				for _, load := range loads {
					load.End(t)
				}

				var mu sync.Mutex
				var begun, ended time.Time
				var got, first int64 // total bytes, and those of the initial burst
				c.OnFlow(func(_, _ raftlog.NodeID, b []byte) error {
					mu.Lock()
					defer mu.Unlock()
					ended = time.Now()
					if begun.IsZero() {
						begun = ended
					}
					got += int64(len(b))
					if ended.Equal(begun) {
						first += int64(len(b))
					}
					return nil
				})
				for p, id := range to {
					require.NoError(t, c.Node(1).Topics.MoveReplica(t.Context(), rig.At("orders", p), home(p), id))
				}
				for p, id := range to {
					c.Moved("orders", p)
					require.Equal(t, id, home(p))
				}
				require.Greater(t, got, int64(4*rate))
				took, least := ended.Sub(begun), time.Duration(got-first)*time.Second/rate
				require.Greater(t, took, least-time.Second/4)
				require.Less(t, took, least*2, "and not much slower")
			})
		})
	}
}

// One batch takes longer than a copy waits for a silent sender, and than a move may make no progress.
func TestASlowCopyIsNeitherAbandonedNorStuck(t *testing.T) {
	const rate, size = 4 << 10, 200 << 10
	for _, slow := range []string{"sender", "receiver"} {
		t.Run(slow, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				var limited raftlog.NodeID
				c := rig.StartForMoves(t, 3, 1, func(cfg *topic.Config) {
					if cfg.Node == limited {
						cfg.FillBytesPerSecond = rate
					}
				})
				c.WaitCaughtUp()
				top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Replicas: 1})
				require.NoError(t, err)
				from := c.On("orders", 0)[0]
				to := c.Off("orders", 0)
				limited = map[string]raftlog.NodeID{"sender": from, "receiver": to}[slow]
				c.Crash(limited, simfs.Strict)
				c.Start(limited)
				rig.Pass(5 * time.Second)

				load := c.Node(from).ProduceSteadily(t, "orders", 0, size)
				rig.Pass(time.Millisecond)
				want := load.End(t)

				begun := time.Now()
				require.NoError(t, c.Node(from).Topics.MoveReplica(t.Context(), rig.At("orders", 0), from, to))
				require.True(t, virtual.Until(5*time.Minute, time.Second, func() bool {
					for _, m := range c.Node(from).Meta.Moves() {
						require.False(t, m.Target.Stuck)
					}
					return c.Node(to).Topics.Stats().Fills == 1
				}))
				require.InEpsilon(t, len(want)*size/rate, time.Since(begun).Seconds(), 0.2)
				c.Moved("orders", 0)
				rig.RequireOn(t, c.Node(to), top, 0, want)
			})
		})
	}
}
