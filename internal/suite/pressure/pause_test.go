//go:build integration

package pressure

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
)

// These tests simulate what kernel_linux_test.go gets from real TCP: a loss pauses a connection for twice the queue.

// pausing returns a link of 256 kbit/s that loses a packet every 14 s of a transfer.
func pausing(queue time.Duration) pipenet.Link {
	l := thin(256)
	l.Queue = queue
	l.LoseEvery = 300
	l.LossPause = 2 * queue
	return l
}

func TestALargeCallOutlastsThePausesAfterLosses(t *testing.T) {
	const size = 1_000_000
	calls := map[string]func(c *cluster) func(){
		"produce": func(c *cluster) func() {
			p := c.warmProducer()
			return func() { c.OK(p.Produce(c.Within(2*time.Minute), orders, stele.Record{Value: noise(size)})) }
		},
		"fetch": func(c *cluster) func() {
			c.writeAtMember(stele.Record{Value: noise(size)})
			r, err := c.Current().NewReader(c.Ctx, stele.TopicPartition{Topic: orders}, stele.FromStart())
			require.NoError(c, err)
			c.Cleanup(func() { r.Close() })
			return func() { c.OK(r.Fetch(c.Within(2*time.Minute), size)) }
		},
	}

	for name, prepare := range calls {
		for _, queue := range []time.Duration{2 * time.Second, 4 * time.Second} {
			t.Run(fmt.Sprint(name, "/queue of ", queue), func(t *testing.T) {
				onCluster(t, client, func(c *cluster) {
					c.findLeader()
					call := prepare(c)
					link := pausing(queue)
					c.crossesOnce(link, size, func() {
						// Real TCP loses a packet again only while the queue is full, so a pause does not outlast the transfer.
						lossless := link
						lossless.LoseEvery = 0
						transfer := 8 * size * time.Second / time.Duration(link.BitsPerSecond)
						time.AfterFunc(transfer-link.LossPause-queue, func() { c.network.SetLink(client, lossless) })
						call()
					})
				})
			})
		}
	}
}

// noticeWithin returns how long a producer may wait for a frozen leader. The queue must drain, another member must answer
// a probe, which takes up to 1.5 s, and the attempt must time out.
func noticeWithin(queue time.Duration) time.Duration {
	return queue + 1500*time.Millisecond + 2*time.Second
}

func TestAFrozenLeaderBehindADeepQueueIsNoticed(t *testing.T) {
	onCluster(t, member, func(c *cluster) {
		leader := c.findLeader()
		gaveUp := c.connectTraced()
		p := c.warmProducer()
		deep := thin(256)
		deep.Queue = 4 * time.Second
		c.network.SetLink(client, deep)

		failed := time.Now().Add(8 * time.Second)
		time.AfterFunc(time.Until(failed), func() { c.network.SetLink(leader, pipenet.Link{BlackHole: true}) })
		c.OK(p.Produce(c.Within(2*time.Minute), orders, stele.Record{Value: noise(2 * large)}))

		require.NotEmpty(c, gaveUp)
		noticed := (<-gaveUp).Sub(failed)
		c.Logf("noticed after %v, written after %v", noticed, time.Since(failed))
		require.Positive(c, noticed)
		require.LessOrEqual(c, noticed, noticeWithin(deep.Queue))
	})
}

func TestStallsDoNotDelayAFailover(t *testing.T) {
	for _, queue := range []time.Duration{0, 2 * time.Second} {
		t.Run(fmt.Sprint("queue of ", queue), func(t *testing.T) {
			onCluster(t, member, func(c *cluster) {
				leader := c.findLeader()
				gaveUp := c.connectTraced()
				p := c.warmProducer()
				link := thin(1000)
				link.Queue = queue
				c.network.SetLink(client, link)

				ctx, stop := context.WithCancel(c.Ctx)
				var writer sync.WaitGroup
				defer writer.Wait()
				defer stop()
				writer.Go(func() {
					for value := noise(900 << 10); ctx.Err() == nil; {
						_, _ = p.Produce(ctx, orders, stele.Record{Value: value})
					}
				})

				for range 3 {
					time.Sleep(5 * time.Second)
					c.network.Stall(client, 1800*time.Millisecond)
				}
				time.Sleep(10 * time.Second)
				require.Empty(c, gaveUp)

				failed := time.Now()
				c.network.SetLink(leader, pipenet.Link{BlackHole: true})
				noticed := (<-gaveUp).Sub(failed)
				c.Logf("noticed after %v", noticed)
				require.Less(c, noticed, noticeWithin(queue))
			})
		})
	}
}
