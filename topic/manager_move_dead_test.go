package topic_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// pausedClock is the clock of a process that can be paused.
type pausedClock struct {
	clock.Clock
	by atomic.Int64 // nanoseconds
}

func (l *pausedClock) Now() time.Time { return l.Clock.Now().Add(time.Duration(l.by.Load())) }

// A new leader that has seen the destination dead for 90 s keeps waiting. After its process is
// paused for an hour, the two minutes restart, since it may have missed the node's return.
//
// Property: M3, H2
func TestPauseRestartsDeadDestinationTimeout(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		clocks := map[raftlog.NodeID]*pausedClock{}
		c := rig.StartForMoves(t, 4, 1, func(cfg *topic.Config) {
			clocks[cfg.Node] = &pausedClock{Clock: clock.System()}
			cfg.Clock = clocks[cfg.Node]
		})
		top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
		require.NoError(t, err)
		to := c.Off("orders", 0)
		c.Crash(to, simfs.Strict)
		before := c.Partition("orders", 0)
		require.NoError(t, c.Running()[0].Topics.MoveReplica(t.Context(), rig.At("orders", 0), before.Replicas[0].Node, to))
		c.MarkDead(to)
		rig.Pass(90 * time.Second)
		first := c.Leader("orders", 0)
		for _, a := range before.Replicas {
			if a.Node != first.ID {
				require.NoError(t, first.Group(top.Incarnation, 0).TransferLeadership(t.Context(), a.Replica))
				break
			}
		}
		rig.Settle(t, "another one leads", func() bool { return c.Leader("orders", 0).ID != first.ID })
		rig.Pass(25 * time.Second)
		require.NotNil(t, c.Partition("orders", 0).Target, "not dead for two minutes")
		clocks[c.Leader("orders", 0).ID].by.Add(int64(time.Hour))
		rig.Pass(115 * time.Second)
		require.NotNil(t, c.Partition("orders", 0).Target, "not dead for two minutes that were seen")
		begun := time.Now()
		c.Moved("orders", 0)
		require.Less(t, time.Since(begun), 10*time.Second)
		require.Equal(t, before.Replicas, c.Partition("orders", 0).Replicas)
		c.AwaitConf(t, top, 0)
	})
}
