package producer_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic"
)

// remoteAndLocal returns a producer, a partition that it forwards to, and one that
// its own node leads.
func remoteAndLocal(c *forwardCluster, cfg topic.ProducerConfig) (p *topic.Producer, remote, local uint32) {
	n := c.Leader("orders", 1)
	require.NotSame(c.T, n, c.Leader("orders", 0))
	return c.claimedProducer(n, cfg), 0, 1
}

func TestSlowPartitionDoesNotExpireItsQueue(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newForwardCluster(t, 2, 3)
		p, remote, _ := remoteAndLocal(c, topic.ProducerConfig{MaxBatchBytes: 1 << 10, MaxInFlight: 1})
		var calls atomic.Int64
		c.intercept(func(_ context.Context, _ string, next func() ([]byte, error)) ([]byte, error) {
			if calls.Add(1)%2 == 0 {
				rig.Pass(time.Second)
				return nil, topic.ErrOverloaded
			}
			return next()
		})
		start := time.Now()
		for range 15 {
			p.ProduceToAsync(t.Context(), "orders", remote, topic.Record{Value: make([]byte, 900)}, noError(t))
		}
		require.NoError(t, p.Flush(t.Context()))
		require.Greater(t, time.Since(start), 10*time.Second, "longer than CallTimeout")
	})
}

func TestOverloadedPartitionWaitsWhileOthersAdvance(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newForwardCluster(t, 2, 3)
		p, remote, local := remoteAndLocal(c, topic.ProducerConfig{})
		c.intercept(func(context.Context, string, func() ([]byte, error)) ([]byte, error) {
			return nil, topic.ErrOverloaded
		})
		result := make(chan error, 1)
		p.ProduceToAsync(t.Context(), "orders", remote, topic.Record{Value: []byte("waits")}, func(_ topic.Position, err error) { result <- err })
		for range 3 {
			rig.Pass(5 * time.Second)
			_, err := p.ProduceTo(t.Context(), "orders", local, topic.Record{Value: []byte("advances")})
			require.NoError(t, err)
		}
		require.Empty(t, result)

		idle := time.Now()
		require.ErrorIs(t, <-result, topic.ErrOverloaded)
		require.InDelta(t, 10, time.Since(idle).Seconds(), 1, "expires CallTimeout after the last success")
	})
}
