//go:build integration

package pressure

import (
	"context"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/kv"
)

// These tests check that patience with a slow link hides neither a broken link nor a better path.

// findLeader returns the name of the topic's leader. If the caller is a member, a follower takes its place.
func (c *cluster) findLeader() string {
	time.Sleep(5 * time.Second) // for the preferred leader to take over
	leader := c.Leader(orders, 0)
	if c.caller != client {
		c.Via = (leader + 1) % c.Len()
		c.caller = fmt.Sprint("node-", c.Via)
	}
	return fmt.Sprint("node-", leader)
}

// connectTraced connects the client. The channel receives the time at which it first gives up an attempt to write.
func (c *cluster) connectTraced() <-chan time.Time {
	gaveUp := make(chan time.Time, 1)
	trace := func(ctx context.Context, op topic.Operation) (context.Context, func(error)) {
		return ctx, func(err error) {
			if op.Name == "forward" && stele.OutcomeOf(err) == stele.OutcomeUnknown && err != nil && len(gaveUp) == 0 {
				gaveUp <- time.Now()
			}
		}
	}

	c.caller = client
	c.Use(c.Connect(func(cfg *stele.ClientConfig) { cfg.Trace = trace }))
	return gaveUp
}

func TestAFailureOnAThinLinkIsNoticedSoon(t *testing.T) {
	blackHole := pipenet.Link{BlackHole: true}
	faults := map[string]func(c *cluster, leader string){
		"requests are lost":    func(c *cluster, leader string) { c.network.SetPath(client, leader, blackHole) },
		"responses are lost":   func(c *cluster, leader string) { c.network.SetPath(leader, client, blackHole) },
		"the leader is frozen": func(c *cluster, leader string) { c.network.SetLink(leader, blackHole) },
	}
	writes := []struct {
		name          string
		size          int
		after, within time.Duration
	}{
		{"before a small write", 10, 0, 2100 * time.Millisecond}, // the timeout of a first attempt
		{"during an upload", large, 4 * time.Second, 3 * time.Second},
	}

	for fault, begin := range faults {
		for _, w := range writes {
			t.Run(fault+" "+w.name, func(t *testing.T) {
				onCluster(t, member, func(c *cluster) {
					leader := c.findLeader()
					gaveUp := c.connectTraced()
					p := c.warmProducer()
					c.network.SetLink(client, thin(256))

					// An earlier upload must not make the producer more patient.
					c.OK(p.Produce(c.Ctx, orders, stele.Record{Value: noise(large)}))
					require.Empty(c, gaveUp)

					failed := time.Now().Add(w.after)
					if w.after == 0 {
						begin(c, leader)
					} else {
						time.AfterFunc(w.after, func() { begin(c, leader) })
					}
					c.OK(p.Produce(c.Within(time.Minute), orders, stele.Record{Value: noise(w.size)}))

					require.NotEmpty(c, gaveUp)
					noticed := (<-gaveUp).Sub(failed)
					c.Logf("noticed after %v, written after %v", noticed, time.Since(failed))
					require.Positive(c, noticed)
					require.LessOrEqual(c, noticed, w.within)

					c.Use(c.Node(c.Via)) // a follower
					require.Len(c, c.Read(orders), 3)
				})
			})
		}
	}
}

func TestAMemberPrefersARelayToAPathThatTrickles(t *testing.T) {
	for _, kbit := range []int64{24, 64} {
		t.Run(fmt.Sprint(kbit, " kbit per second"), func(t *testing.T) {
			onCluster(t, member, func(c *cluster) {
				leader := c.findLeader()
				p := c.warmProducer()
				c.network.SetPath(c.caller, leader, thin(kbit))
				c.network.SetPath(leader, c.caller, thin(kbit))

				// It takes three probes to find a relay, and three seconds more to abandon the calls on the path.
				began := time.Now()
				c.OK(p.Produce(c.Ctx, orders, stele.Record{Value: noise(large)}))
				c.OK(p.Produce(c.Ctx, orders, stele.Record{}))
				require.Less(c, time.Since(began), 8*time.Second)
			})
		})
	}
}

func TestReadsLeaveAReplicaWhoseOwnLinkIsSlow(t *testing.T) {
	// Each pair includes the replica that answers at first, or the one after it.
	for _, slow := range [][]int{{0}, {1}, {2}, {0, 1}, {1, 2}, {0, 2}} {
		t.Run(fmt.Sprint(slow), func(t *testing.T) {
			onCluster(t, client, func(c *cluster) {
				store, err := kv.Open(c.Ctx, c.Current(), "files", kv.Config{})
				require.NoError(c, err)
				c.OK(store.Put(c.Ctx, "large", noise(large)))
				c.OK(store.Get(c.Ctx, "large"))
				for _, i := range slow {
					c.network.SetPath(fmt.Sprint("node-", i), client, thin(512))
				}

				for range 10 {
					c.OK(store.Get(c.Within(2*time.Second), "large")) // a slow replica needs 3.2 s
					time.Sleep(time.Second)
				}
			})
		})
	}
}

func TestAMemberBehindAThinLinkSendsALargeWriteOnce(t *testing.T) {
	for name, l := range thinLinks() {
		t.Run(name, func(t *testing.T) {
			onCluster(t, member, func(c *cluster) {
				c.findLeader()
				p := c.warmProducer()

				// A burst of losses can look like a path that trickles, so the member may try a relay once.
				size := 2 * large
				if l.LoseEvery > 0 {
					size *= 2
				}
				c.crossesOnce(l, size, func() { c.OK(p.Produce(c.Ctx, orders, stele.Record{Value: noise(2 * large)})) })
			})
		})
	}
}

// No relay is faster here, since all paths cross the member's own link.
func TestAMemberBehindALinkThatTricklesFinishesALargeWrite(t *testing.T) {
	onCluster(t, member, func(c *cluster) {
		c.findLeader()
		p := c.warmProducer()
		c.network.SetLink(c.caller, thin(64))

		// The batch needs 26 s of the link. It crosses twice, and then returns to the member's own replica.
		c.OK(p.Produce(c.Within(2*time.Minute), orders, stele.Record{Value: noise(large)}))
	})
}

func TestALeaderBehindAThinLinkTakesALargeWrite(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		leader := c.findLeader()
		p := c.warmProducer()
		c.network.SetLink(leader, thin(1000))

		// The leader receives the batch once, and sends it to each follower.
		c.OK(p.Produce(c.Within(20*time.Second), orders, stele.Record{Value: noise(large)}))
		c.OK(p.Produce(c.Within(20*time.Second), orders, stele.Record{}))
	})
}

func TestAClientUploadsOnceThroughARelay(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		leader := c.findLeader()
		c.network.SetPath(client, leader, pipenet.Link{BlackHole: true})
		time.Sleep(5 * time.Second) // to find the relay
		p := c.warmProducer()
		c.crossesOnce(thin(256), 2*large, func() { c.OK(p.Produce(c.Ctx, orders, stele.Record{Value: noise(2 * large)})) })
	})
}

func TestAFollowerBehindAThinLinkCatchesUp(t *testing.T) {
	const records, size = 4, 500 << 10
	absences := map[string]func(c *cluster, write func()){
		"while it runs": func(c *cluster, write func()) {
			c.network.SetLink(c.caller, thin(256))
			write()
		},
		"after a restart": func(c *cluster, write func()) {
			c.Stop(c.Via)
			write()
			c.Restart(c.Via)
			c.network.SetLink(c.caller, thin(256))
		},
		"with an empty disk": func(c *cluster, write func()) {
			write()
			c.Wipe(c.Via)
			c.Restart(c.Via)
			c.network.SetLink(c.caller, thin(256))
		},
	}

	for name, absent := range absences {
		t.Run(name, func(t *testing.T) {
			onCluster(t, member, func(c *cluster) {
				c.findLeader()
				p := c.producer(c.Node(c.Leader(orders, 0)), stele.ProducerConfig{})
				absent(c, func() {
					for range records {
						c.OK(p.Produce(c.Ctx, orders, stele.Record{Value: noise(size)}))
					}
				})
				c.catchesUp(orders, records*size)
			})
		})
	}
}

func TestAStoresSnapshotCrossesAThinLink(t *testing.T) {
	longtest.Skip(t)
	onCluster(t, member, func(c *cluster) {
		const values, size = 8, 500 << 10
		store, err := kv.Open(c.Ctx, c.Current(), "keys", kv.Config{HistoryBytes: 1 << 20})
		require.NoError(c, err)
		all := noise(values * size)
		for i := range values {
			c.OK(store.Put(c.Ctx, keyOf(i), all[i*size:][:size]))
		}

		c.Wipe(0)
		c.Restart(0)
		c.network.SetLink(member, thin(256))
		c.catchesUp(storeTopic, 2*values*size) // each value is in the snapshot or the log, or in both
	})
}

// catchesUp checks that the caller's replicas of a topic catch up within three times what a link of 256 kbit/s needs.
// Until raft knows the end of a follower's log, it repeats its first message, which is a quarter of the data here.
func (c *cluster) catchesUp(topic string, size int) {
	plain := time.Duration(8*size) * time.Second / 256_000
	ends := func(node *stele.Node) map[uint32]stele.Offset {
		ends := map[uint32]stele.Offset{}
		for _, p := range node.Status().Partitions {
			if p.Topic == topic {
				ends[p.Partition] = p.HighWatermark
			}
		}
		return ends
	}

	_, before := c.network.Traffic(c.caller)
	began := time.Now()
	for !maps.Equal(ends(c.Current()), ends(c.Node((c.Via+1)%c.Len()))) {
		require.Less(c, time.Since(began), 3*plain)
		time.Sleep(time.Second)
	}

	_, after := c.network.Traffic(c.caller)
	c.Logf("it took %v and received %d KiB; the link needs %v", time.Since(began), (after-before)>>10, plain)
}
