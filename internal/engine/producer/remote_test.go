package producer_test

import (
	"context"
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/producer/forward"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// When a remote leader is cut off, a producer switches to the new one well within CallTimeout,
// with or without a local replica.
//
// Property: P4, P7
func TestProducersElsewhereFollowTheLeader(t *testing.T) {
	for _, from := range []string{"a follower", "a node without a replica"} {
		t.Run(from, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := rig.Start(t, 4, 1)
				made, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Partitions: 1, Replicas: 3})
				require.NoError(t, err)
				leader := c.Leader("orders", 0)
				n := c.Outside(made.Partitions[0])
				if from == "a follower" {
					n = c.Follower(made.Partitions[0], leader)
				}
				p := rig.NewProducer(t, n, topic.ProducerConfig{})
				_, err = p.Produce(t.Context(), "orders", rig.Record("0"))
				require.NoError(t, err)
				c.Isolate(leader.ID, true)
				attempt := time.Now().Add(2 * time.Second)
				ended := make(chan error, 1)
				go func() {
					_, err := p.Produce(t.Context(), "orders", rig.Record("1"))
					ended <- err
				}()
				rig.Settle(t, "another leader", func() bool { return leadsBut(c, leader, "orders") })
				elected := time.Now()
				require.NoError(t, <-ended)
				if elected.Before(attempt) {
					elected = attempt // the attempt at the isolated node
				}
				require.Less(t, time.Since(elected), time.Second) // virtual
				c.Isolate(leader.ID, false)
				require.Equal(t, []string{"0", "1"}, n.Dump("orders", 0))
			})
		})
	}
}

// leadsBut reports whether a node other than other leads the first partition.
func leadsBut(c *rig.Cluster, other *rig.Node, name string) bool {
	for _, n := range c.Running() {
		for _, s := range n.Topics.Status() {
			if n != other && s.Topic == name && s.Partition == 0 && s.Role == raftlog.RoleLeaderActive {
				return true
			}
		}
	}
	return false
}

// The first attempt after the outage goes to a replica that does not lead.
func TestAnOutageThatIsOverDelaysNoRetry(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 4, 1)
		made, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Partitions: 1, Replicas: 3})
		require.NoError(t, err)
		c.Leader("orders", 0)
		p := rig.NewProducer(t, c.Outside(made.Partitions[0]), topic.ProducerConfig{})
		produce := func(limit time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			_, err := p.Produce(ctx, "orders", rig.Record("r"))
			return err
		}
		require.NoError(t, produce(time.Second))
		var refusals atomic.Int64
		c.OnCall(func(_, _ raftlog.NodeID, method string) error {
			if method == forward.MethodForward {
				if refusals.Add(-1) >= 0 {
					return raftlog.Retry(&raftlog.NotLeaderError{})
				}
			}
			return nil
		})
		refusals.Store(math.MaxInt64)
		require.Error(t, produce(5*time.Second))
		rig.Pass(time.Minute)
		refusals.Store(1)
		require.NoError(t, produce(100*time.Millisecond))
		require.Negative(t, refusals.Load())
	})
}
