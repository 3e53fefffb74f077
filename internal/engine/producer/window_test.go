package producer_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

func TestStuckPartitionsThatFillAWindowDelayOthersOnlyBriefly(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newForwardCluster(t, 18, 2)
		_, follower, n := c.roles()
		healthy, err := n.Topics.CreateTopic(t.Context(), "healthy", metastore.TopicConfig{Partitions: 3, Replicas: 1})
		require.NoError(t, err)
		p := c.claimedProducer(n, topic.ProducerConfig{})

		c.Isolate(follower.ID, true)
		large := topic.Record{Value: make([]byte, 512<<10)}
		for i, part := range c.orders.Partitions {
			if _, stuck := part.On(follower.ID); stuck {
				p.ProduceToAsync(t.Context(), "orders", uint32(i), large, noError(t))
				p.ProduceToAsync(t.Context(), "orders", uint32(i), large, noError(t))
			}
		}
		synctest.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond) // virtual; ends before any election
		defer cancel()
		for range 10 {
			for i, part := range healthy.Partitions {
				if _, cut := part.On(follower.ID); !cut {
					_, err := p.ProduceTo(ctx, "healthy", uint32(i), rig.Record("x"))
					require.NoError(t, err)
				}
			}
		}

		c.Isolate(follower.ID, false)
		require.NoError(t, p.Close(t.Context()))
	})
}

func TestBytesInFlightAreLimitedWhileANodeIsSilent(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newForwardCluster(t, 12, 1)
		n := c.Node(1)
		p := c.claimedProducer(n, topic.ProducerConfig{})

		var requests atomic.Int64
		responds := make(chan struct{})
		c.intercept(func(_ context.Context, _ string, next func() ([]byte, error)) ([]byte, error) {
			requests.Add(1)
			<-responds
			return next()
		})

		large := topic.Record{Value: make([]byte, 512<<10)}
		for i := range uint32(24) {
			p.ProduceToAsync(t.Context(), "orders", i%12, large, noError(t))
		}
		rig.Pass(time.Second)
		sent := requests.Load()
		close(responds)

		require.NoError(t, p.Close(t.Context()))
		require.EqualValues(t, 2*2, sent, "each of two nodes gets a window of one record, and one to probe")
	})
}
