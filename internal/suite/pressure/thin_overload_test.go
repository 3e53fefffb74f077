//go:build integration

package pressure

import (
	"context"
	"fmt"
	"slices"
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
	longtest.Skip(t)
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
	longtest.Skip(t)

	// In about half of the runs an attempt gets in by chance. The call then rightly waits until it knows the outcome.
	refused := false
	for runs := 0; !refused; runs++ {
		require.Less(t, runs, 30, "the load does not keep the upload out")

		onSmallCluster(t, func(c *cluster) {
			value := noise(900 << 10)
			err := c.uploadBesideOverload(value)
			refused = !slices.ContainsFunc(c.Read(orders), func(r stele.TopicRecord) bool { return len(r.Value) == len(value) })
			if refused {
				require.NotErrorIs(c, err, context.Canceled, "the call has not ended")
				require.Equal(c, stele.OutcomeRetry, stele.OutcomeOf(err))
			}
		})
	}
}

// uploadBesideOverload writes value without a deadline, and cancels the call after 45 s.
func (c *cluster) uploadBesideOverload(value []byte) error {
	p := c.uploader(0)
	c.network.SetLink(client, pipenet.Link{Delay: linkDelay, BitsPerSecond: 50_000_000})
	c.diskRate.Store(2 << 20)
	defer time.Sleep(time.Minute) // for the leader to commit what it has taken

	// These writes take each byte of the leader's capacity as soon as it is free.
	leader := c.Node(c.Leader(orders, 0))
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

	defer time.AfterFunc(45*time.Second, stop).Stop()
	return withoutResult(p.Produce(ctx, orders, stele.Record{Value: value}))
}
