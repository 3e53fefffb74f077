//go:build integration

package pressure

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// These tests make slow uploads to a leader that refuses some of them, because it is overloaded.

// onSmallCluster is onCluster with the smallest memory budget. A leader then takes nine uploads at a time.
func onSmallCluster(t *testing.T, test func(c *cluster)) {
	virtual.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // for the packets that are still on a link
		c := start(t, member, 1, smallestMemory)
		c.Allow(time.Hour)
		c.findLeader()
		test(c)
	})
}

// uploader connects the client with the given number, and then gives it a link on which 900 KiB take 7.4 s.
func (c *cluster) uploader(number int) *stele.Producer {
	c.Use(c.Connect())
	p := c.warmProducer()
	c.network.SetLink(fmt.Sprint("client-", number), pipenet.Link{Delay: 20 * time.Millisecond, BitsPerSecond: 1_000_000})
	return p
}

func TestSlowUploadsOutlastAnOverloadThatPasses(t *testing.T) {
	longtest.SkipSlow(t)
	onSmallCluster(t, func(c *cluster) {
		var producers []*stele.Producer
		for i := range 40 {
			producers = append(producers, c.uploader(i))
		}
		c.diskRate.Store(20 << 20)

		// All uploads end together, so the last ones are refused four times.
		value := noise(900 << 10)
		var writes sync.WaitGroup
		defer writes.Wait()
		for _, p := range producers {
			writes.Go(func() { assert.NoError(c, withoutResult(p.Produce(c.Context(), orders, stele.Record{Value: value}))) })
		}
	})
}

func TestASlowUploadEndsInAnOverloadThatLasts(t *testing.T) {
	longtest.SkipSlow(t)
	onSmallCluster(t, func(c *cluster) {
		p := c.uploader(0)
		c.network.SetLink(client, pipenet.Link{Delay: linkDelay, BitsPerSecond: 50_000_000})
		c.diskRate.Store(2 << 20)

		// These writes take each byte of the leader's capacity as soon as it is free.
		leader := c.Node(c.Leader(orders, 0))
		value := noise(900 << 10)
		ctx, stop := context.WithCancel(c.Context())
		var load sync.WaitGroup
		defer load.Wait()
		defer stop()
		for range 40 {
			other := c.producer(leader, stele.ProducerConfig{})
			load.Go(func() {
				for ctx.Err() == nil {
					_, _ = other.Produce(ctx, orders, stele.Record{Value: value[:256<<10]})
				}
			})
		}
		time.Sleep(2 * time.Second)

		err := c.failsWithin(45*time.Second, func(ctx context.Context) error {
			return withoutResult(p.Produce(ctx, orders, stele.Record{Value: value}))
		})
		require.Equal(c, stele.OutcomeRetry, stele.OutcomeOf(err))
	})
}
