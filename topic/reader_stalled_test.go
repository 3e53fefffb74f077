package topic_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic"
)

// A reader leaves a local replica whose disk hangs, and returns once it has caught up.
//
// Property: P7
func TestReadersLeaveAStalledReplica(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		made := c.Create("orders", 1)
		leader := c.Leader("orders", 0)
		n := c.Follower(made.Partitions[0], leader)
		p := rig.NewProducer(t, leader, topic.ProducerConfig{})
		r, err := n.Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromStart())
		require.NoError(t, err)
		defer r.Close()
		next := 0
		exchange := func(within time.Duration) {
			t.Helper()
			value := fmt.Sprint(next)
			_, err := p.Produce(t.Context(), "orders", rig.Record(value))
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), within) // virtual
			defer cancel()
			v, err := r.Fetch(ctx, 1<<20)
			require.NoError(t, err)
			require.True(t, v.Next())
			require.Equal(t, value, string(v.Record().Value))
			require.False(t, v.Next())
			next++
		}
		exchange(time.Second)
		rig.Pass(time.Minute) // an idle reader sends no requests

		healed := make(chan struct{})
		heal := sync.OnceFunc(func() { close(healed) })
		defer heal()
		c.Disks[n.ID].SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync || op.Kind == simfs.OpWrite {
				<-healed
			}
			return nil
		})
		exchange(15 * time.Second)
		away := n.Topics.Stats().FetchedAway
		require.NotZero(t, away)
		for range 5 {
			exchange(time.Second)
		}
		heal()
		rig.Pass(5 * time.Second)
		away = n.Topics.Stats().FetchedAway
		for range 5 {
			exchange(time.Second)
		}
		require.Equal(t, away, n.Topics.Stats().FetchedAway)
	})
}
