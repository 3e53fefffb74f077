//go:build integration

package pressure

import (
	"bytes"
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
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
)

// These tests make calls that need many seconds of a link, which is longer than the library's own timeouts.

// large is the size of a value that takes 6.4 s at 256 kbit/s.
const large = 200 << 10

// thin returns a link with a round trip of 200 ms and the packets of Ethernet.
func thin(kbitPerSecond int64) pipenet.Link {
	return pipenet.Link{
		Delay:         100 * time.Millisecond,
		BitsPerSecond: 1000 * kbitPerSecond,
		PacketBytes:   1460,
	}
}

// thinLinks are the kinds of a link of 256 kbit/s.
func thinLinks() map[string]pipenet.Link {
	lossy := thin(256)
	lossy.LoseEvery = 20
	deep := thin(256)
	deep.Queue = 8 * time.Second
	return map[string]pipenet.Link{"plain": thin(256), "lossy": lossy, "deep queue": deep}
}

// onCluster runs a test in virtual time, on a new cluster whose topic has one partition.
func onCluster(t *testing.T, caller string, test func(c *cluster)) {
	virtual.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // for the packets that are still on a link
		test(start(t, caller, 1, 0))
	})
}

// warmProducer returns a producer that has found the leader of the topic.
func (c *cluster) warmProducer() *stele.Producer {
	p, err := c.Current().NewProducer(stele.ProducerConfig{})
	require.NoError(c, err)
	c.OK(p.Produce(c.Ctx, orders, stele.Record{}))
	return p
}

// crossesOnce checks that a call moves size bytes over the caller's link once, at nearly the speed of the link.
func (c *cluster) crossesOnce(l pipenet.Link, size int, call func()) {
	c.Helper()
	c.network.SetLink(c.caller, l)
	sent, received := c.network.Traffic(c.caller)
	began := time.Now()
	call()
	took := time.Since(began)

	// A second copy may still be on its way.
	plain := time.Duration(8*size) * time.Second / time.Duration(l.BitsPerSecond)
	time.Sleep(plain)
	sentAfter, receivedAfter := c.network.Traffic(c.caller)
	moved := max(sentAfter-sent, receivedAfter-received)

	c.Logf("%d KiB took %v and moved %d KiB; the link needs %v", size>>10, took, moved>>10, plain)
	assert.Less(c, took, plain*5/4+2*time.Second)
	assert.Less(c, moved, int64(size*5/4))
}

func TestALargeProduceCrossesAThinLinkOnce(t *testing.T) {
	run := func(name string, l pipenet.Link, size int) {
		t.Run(name, func(t *testing.T) {
			onCluster(t, client, func(c *cluster) {
				p := c.warmProducer()
				value := noise(size)
				c.crossesOnce(l, size, func() { c.OK(p.Produce(c.Within(time.Minute), orders, stele.Record{Value: value})) })

				c.Use(c.Node(0))
				records := c.Read(orders)
				require.Len(c, records, 2)
				require.Equal(c, value, records[1].Value)
			})
		})
	}

	for name, l := range thinLinks() {
		run(name, l, large)
	}
	run("a full batch", thin(1000), 900<<10)
	run("longer than CallTimeout", thin(256), 900<<10)
}

func TestALargeValueCrossesAThinLinkOnce(t *testing.T) {
	for name, l := range thinLinks() {
		t.Run(name, func(t *testing.T) {
			onCluster(t, client, func(c *cluster) {
				store, err := kv.Open(c.Ctx, c.Current(), "files", kv.Config{})
				require.NoError(c, err)
				c.OK(store.Put(c.Ctx, "small", nil))
				c.OK(store.Get(c.Ctx, "small"))
				value := noise(large)

				get := func() {
					item, err := store.Get(c.Within(time.Minute), "large")
					require.NoError(c, err)
					require.Equal(c, value, item.Value)
				}
				c.OK(store.Put(c.Ctx, "large", value))

				// A loss among the first packets outlasts a replica's head start, so a second replica may respond too.
				responses := large
				if l.LoseEvery > 0 {
					responses *= 2
				}

				// The first read asks every replica, and so learns that the slow link is its own.
				c.crossesOnce(l, 3*large, get)
				c.crossesOnce(l, responses, get)
				c.crossesOnce(l, large, func() { c.OK(store.Put(c.Within(time.Minute), "large", value)) })
				c.crossesOnce(l, responses, get)
			})
		})
	}
}

func TestACallersDeadlineEndsALargeWriteAndTheNextWriteSucceeds(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		p := c.warmProducer()
		c.crossesOnce(thin(256), large, func() {
			began := time.Now()
			_, err := p.Produce(c.Within(3*time.Second), orders, stele.Record{Value: noise(large)})
			require.ErrorIs(c, err, context.DeadlineExceeded)
			require.ErrorIs(c, err, stele.ErrOutcomeUnknown)
			require.Equal(c, 3*time.Second, time.Since(began))

			c.OK(p.Produce(c.Within(time.Minute), orders, stele.Record{Value: make([]byte, 10)}))
		})
	})
}

func TestSmallWritesDuringAnUploadDoNotRepeatIt(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		p := c.warmProducer()
		c.crossesOnce(thin(256), 3*large, func() {
			var writes sync.WaitGroup
			defer writes.Wait()
			for i := range 12 {
				size := 10
				if i%4 == 0 {
					size = large
				}
				writes.Go(func() {
					_, err := p.Produce(c.Within(time.Minute), orders, stele.Record{Value: noise(size)})
					assert.NoError(c, err)
				})
				time.Sleep(time.Second)
			}
		})
	})
}

func TestARedirectAfterALongUploadDoesNotFailTheWrite(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		p := c.warmProducer()
		c.network.SetLink(client, thin(256))

		// The leader changes during an upload that is longer than CallTimeout.
		other := fmt.Sprint("node-", (c.Leader(orders, 0)+1)%c.Len())
		time.AfterFunc(10*time.Second, func() {
			assert.NoError(c, c.Node(0).TransferLeadership(c.Ctx, stele.TopicPartition{Topic: orders}, other))
		})
		c.OK(p.Produce(c.Ctx, orders, stele.Record{Value: noise(2 * large)}))
	})
}

func TestUploadsToAPartitionWithoutALeaderEnd(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		p := c.warmProducer()
		c.network.SetLink(client, thin(256))
		c.Stop(1)
		c.Stop(2)
		time.Sleep(10 * time.Second) // for the last member to give up its leadership

		_, err := p.Produce(c.Within(2*time.Minute), orders, stele.Record{Value: noise(large)})
		require.ErrorAs(c, err, new(*stele.NoLeaderError))
		require.NotErrorIs(c, err, context.DeadlineExceeded)
	})
}

func TestUploadsToAllMembersShareAThinLink(t *testing.T) {
	// In a queue that is deeper than PeerTimeout, one upload silences the other connections. The manual says so.
	links := thinLinks()
	delete(links, "deep queue")
	for _, seconds := range []time.Duration{2, 4} {
		l := thin(256)
		l.Queue = seconds * time.Second
		links[fmt.Sprint("queue of ", l.Queue)] = l
	}

	for name, l := range links {
		t.Run(name, func(t *testing.T) {
			onCluster(t, client, func(c *cluster) {
				const partitions = 3
				c.Create("events", stele.TopicConfig{Partitions: partitions})
				time.Sleep(5 * time.Second) // for the preferred leaders to take over
				p := c.warmProducer()
				writeAll := func(size int) {
					var writes sync.WaitGroup
					defer writes.Wait()
					for i := range uint32(partitions) {
						writes.Go(func() {
							_, err := p.ProduceTo(c.Ctx, "events", i, stele.Record{Value: noise(size)})
							assert.NoError(c, err)
						})
					}
				}

				writeAll(0)
				c.crossesOnce(l, partitions*large, func() { writeAll(large) })
			})
		})
	}
}

func TestAClientConnectsToManyTopicsOverAThinLink(t *testing.T) {
	longtest.Skip(t)
	onCluster(t, member, func(c *cluster) {
		for i := range 1000 {
			c.Create(fmt.Sprint("tenant-", i), stele.TopicConfig{Replicas: 1})
		}

		began := time.Now()
		var cfg stele.ClientConfig
		c.Connect(func(used *stele.ClientConfig) {
			cfg = *used
			c.network.SetLink(client, thin(256))
		})

		_, received := c.network.Traffic(client)
		c.Logf("Connect took %v and received %d KiB", time.Since(began), received>>10)
		require.Less(c, time.Since(began), 15*time.Second)

		// Without a deadline, Connect waits for 30 s. This link needs longer.
		cfg.Name = "client-1"
		cfg.Transport = c.newTransport(cfg.Name, "")
		c.network.SetLink(cfg.Name, thin(32))
		began = time.Now()
		node, err := stele.Connect(c.Context(), cfg)
		require.NoError(c, err)
		defer node.Abort()
		c.Logf("on the slower link, it took %v", time.Since(began))
		require.Greater(c, time.Since(began), 30*time.Second)
	})
}

func TestARestoreCrossesAThinLink(t *testing.T) {
	longtest.SkipSlow(t)
	near := thin(2000)
	near.Delay = 25 * time.Millisecond

	for _, l := range []pipenet.Link{thin(800), thin(400), near} {
		t.Run(fmt.Sprint(l.BitsPerSecond/1000, " kbit per second"), func(t *testing.T) {
			const records, size = 48, 64 << 10
			var file bytes.Buffer
			onCluster(t, member, func(c *cluster) {
				c.Create("events", stele.TopicConfig{Partitions: 1})
				all := noise(records * size)
				for i := range records {
					c.Write("events", 0, stele.Record{Value: all[i*size:][:size]})
				}
				c.OK(backup.Write(c.Ctx, c.Current(), &file, backup.Config{Topics: []string{"events"}}))
			})

			onCluster(t, client, func(c *cluster) {
				c.network.SetLink(client, l)
				began := time.Now()
				c.OK(backup.Restore(c.Ctx, c.Current(), backup.RestoreConfig{}, &file))

				sent, _ := c.network.Traffic(client)
				c.Logf("the restore took %v and sent %d KiB", time.Since(began), sent>>10)
				require.Less(c, sent, int64(records*size*3/2))
				c.Use(c.Node(0))
				require.Len(c, c.Read("events"), records)
			})
		})
	}
}
