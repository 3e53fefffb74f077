//go:build integration

package pressure

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
)

// These tests check that progress extends one attempt, but never a whole call without limit.

// fillDisks fills the disks of all members, and gives the client a link of 50 Mbit/s. An upload of 900 KiB
// then takes just long enough to report progress.
func (c *cluster) fillDisks() {
	for i := range c.Len() {
		c.FillDisk(i)
	}
	c.network.SetLink(client, pipenet.Link{Delay: linkDelay, BitsPerSecond: 50_000_000})
}

// failsWithin makes a call without a deadline, and checks that it fails by itself.
func (c *cluster) failsWithin(limit time.Duration, call func(context.Context) error) error {
	ctx, cancel := context.WithCancel(c.Context())
	defer cancel()
	defer time.AfterFunc(limit, cancel).Stop()

	began := time.Now()
	err := call(ctx)
	sent, _ := c.network.Traffic(client)
	c.Logf("it ended after %v and %d MiB: %v", time.Since(began), sent>>20, err)
	require.NoError(c, ctx.Err(), "the call has not ended")
	require.Error(c, err)
	return err
}

func TestALargeWriteToFullDisksEnds(t *testing.T) {
	for name, others := range map[string]bool{"alone": false, "beside writes with deadlines": true} {
		t.Run(name, func(t *testing.T) {
			onCluster(t, client, func(c *cluster) {
				p := c.warmProducer()
				c.fillDisks()
				r := stele.Record{Value: noise(900 << 10)}
				write := func(ctx context.Context) error { return withoutResult(p.Produce(ctx, orders, r)) }
				if others {
					defer c.startCalls(1, 2*time.Second, write).stop()
				}

				err := c.failsWithin(20*time.Second, write)
				require.ErrorAs(c, err, new(*stele.DiskFullError))
				require.Equal(c, stele.OutcomeRetry, stele.OutcomeOf(err))
			})
		})
	}
}

func TestALongUploadOutlastsOneFullDisk(t *testing.T) {
	onCluster(t, member, func(c *cluster) {
		c.findLeader()
		leader := c.Leader(orders, 0)
		c.connectTraced()
		p := c.warmProducer()
		c.network.SetLink(client, thin(256))

		// The disk fills during an upload that is longer than CallTimeout.
		time.AfterFunc(5*time.Second, func() { c.FillDisk(leader) })
		c.OK(p.Produce(c.Ctx, orders, stele.Record{Value: noise(2 * large)}))
	})
}

func TestEveryLargeWriteToFullDisksEnds(t *testing.T) {
	longtest.SkipSlow(t)
	writes := map[string]largeCall{
		"anonymous producer": largeCalls["anonymous producer"],
		"transaction":        largeCalls["transaction"],
		"schedule":           largeCalls["schedule"],
		"put": func(c *cluster, r stele.Record) func(context.Context) error {
			store := c.storeWith(stele.Record{})
			c.OK(store.Put(c.Ctx, "small", nil))
			return func(ctx context.Context) error { return withoutResult(store.Put(ctx, "large", r.Value)) }
		},
		"redrive": func(c *cluster, r stele.Record) func(context.Context) error {
			q := c.queueWithDeadLetter(r)
			return func(ctx context.Context) error { return withoutResult(q.Redrive(ctx)) }
		},
	}

	for name, prepare := range writes {
		t.Run(name, func(t *testing.T) {
			onCluster(t, client, func(c *cluster) {
				write := prepare(c, stele.Record{Value: noise(900 << 10)})
				c.fillDisks()
				_ = c.failsWithin(45*time.Second, write)
			})
		})
	}
}

// queueWithDeadLetter returns a queue that has rejected one job.
func (c *cluster) queueWithDeadLetter(r stele.Record) *stele.Queue {
	c.Create("failed", stele.TopicConfig{Partitions: 1})
	q, err := c.Current().CreateQueue(c.Ctx, orders, "jobs", stele.QueueConfig{DeadLetter: "failed"})
	require.NoError(c, err)
	c.writeAtMember(r)

	messages, err := q.Receive(c.Ctx, 1)
	require.NoError(c, err)
	require.NoError(c, q.Reject(c.Ctx, messages...))
	c.Until("the letter is stored", func() bool { return len(c.Read("failed")) == 1 })
	return q
}
