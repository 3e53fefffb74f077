//go:build integration

package e2e

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

// After each restart, every partition keeps its leader under load.
func TestTickChangesInARollingRestart(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		const partitions = 96
		tick := 50 * time.Millisecond
		c := topictest.Start(t, 3, func(cfg *stele.Config) { cfg.Tick = tick })
		_, err := c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{Partitions: partitions})
		require.NoError(t, err)
		records := make([]stele.Record, 4*partitions)
		for i := range records {
			records[i] = stele.Record{Key: []byte{byte(i), byte(i >> 8)}, Value: []byte("a")}
		}
		tick = 200 * time.Millisecond
		for i := range c.Len() {
			c.Stop(i)
			c.Restart(i)
			c.WaitReady()
			time.Sleep(2 * time.Minute) // leadership returns to the preferred replicas
			producer, err := c.Node(i).NewProducer(stele.ProducerConfig{})
			require.NoError(t, err)
			terms := func() (sum, led int) {
				for _, p := range c.Node(i).Status().Partitions {
					sum += int(p.Term)
					if p.Role.IsLeader() {
						led++
					}
				}
				return sum, led
			}
			before, led := terms()
			require.NotZero(t, led)
			for range 40 {
				ctx, cancel := context.WithTimeout(t.Context(), 400*time.Millisecond)
				_, err := producer.Produce(ctx, "orders", records...)
				cancel()
				require.NoError(t, err)
				time.Sleep(100 * time.Millisecond)
			}
			after, _ := terms()
			require.Equal(t, before, after, "elections after restarting node %d", i)
			require.NoError(t, producer.Close(t.Context()))
		}
	})
}
