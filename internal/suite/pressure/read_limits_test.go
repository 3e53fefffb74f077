//go:build integration

package pressure

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// queueDelay is the most that the responses of readers should delay the others.
const queueDelay = time.Second

// Attempts time out in a stall. If the client then avoided the healthy leaders, it would renew too late.
func TestLeasesAndGroupsSurviveAStallOfABusyLinkAtAnyMoment(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		queue := &oneQueue{link: clock.Pacer{Rate: readLink}}
		checkBystanders := startOn(t, queue).watchBystanders()

		queue.delay.Store(int64(queueDelay))
		for step := range 15 {
			time.Sleep(recoveryTime + time.Duration(step)*200*time.Millisecond)
			queue.stall()
		}
		time.Sleep(recoveryTime)
		checkBystanders()
	})
}

// A fast link has no queue, so the bound on the reads in flight must get out of the way.
func TestReadersKeepTheirSpeedOnALongLink(t *testing.T) {
	longtest.Skip(t)

	for _, roundTrip := range []time.Duration{20 * time.Millisecond, 150 * time.Millisecond, 400 * time.Millisecond} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				queue := &oneQueue{link: clock.Pacer{Rate: 1e12}}
				queue.delay.Store(int64(roundTrip - 4*linkDelay))
				c := startOn(t, queue)
				read := partitionReaders(itemBytes, 1<<20)(c)

				all := c.startReaders(read)
				defer all.stop()
				time.Sleep(roundTrip / 2) // so that no response arrives at the moment of a measurement

				// A reader takes seven round trips: one to open its partition, five to fetch 5 MB, and one more
				// because a fetch ends with the first segment, after 4 MiB.
				const perRound = readers * 5_000_000 / 7
				speed := func(rounds int) int {
					time.Sleep(time.Duration(rounds) * roundTrip)
					total, _ := all.take()
					return int(100 * total / int64(rounds*perRound))
				}

				first, later := speed(14), speed(14)
				t.Logf("the readers reach %d%% of the possible speed at first, and then %d%%", first, later)
				assert.GreaterOrEqual(t, first, 66) // the window may take five round trips to open
				assert.GreaterOrEqual(t, later, 99)
			})
		})
	}
}

func TestBurstsOfReadsAreNotHeldBackOnAFastLink(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		const rate = 10e9 / 8
		queue := &oneQueue{link: clock.Pacer{Rate: rate}}
		queue.delay.Store(int64(20*time.Millisecond - 4*linkDelay))
		c := startOn(t, queue)
		get := c.getter(100 << 10)

		bursts := func(count int) (failed int64) {
			var failures atomic.Int64
			for range count {
				took := together(50, func() {
					if get(c.Within(80*time.Millisecond)) != nil {
						failures.Add(1)
					}
				})
				time.Sleep(time.Second - took)
			}
			return failures.Load()
		}
		assert.Zero(t, bursts(5))

		queue.link.Due(time.Now(), int(rate*stallTime.Seconds()))
		bursts(int((stallTime + recoveryTime).Seconds()) + 1)
		assert.Zero(t, bursts(5), "after a stall")
	})
}

// A link that is limited by a token bucket looks fast at the start of every burst.
func TestBurstsOfReadsDoNotFloodALinkWithATokenBucket(t *testing.T) {
	for _, bucket := range []time.Duration{100 * time.Millisecond, 800 * time.Millisecond} {
		t.Run(fmt.Sprint(bucket), func(t *testing.T) {
			longtest.Skip(t)
			virtual.Test(t, func(t *testing.T) {
				queue := &oneQueue{link: clock.Pacer{Rate: 1_250_000}, bucket: bucket}
				queue.delay.Store(int64(20*time.Millisecond - 4*linkDelay))
				c := startOn(t, queue)
				get := c.getter(100_000)

				// burst returns how long the responses to a burst delay the next one.
				burst := func() time.Duration {
					together(100, func() { _ = get(c.Within(200 * time.Millisecond)) })
					delay := queue.link.Due(time.Now(), 0) - bucket
					time.Sleep(4 * time.Second)
					return delay
				}

				assert.Less(t, burst(), 3*time.Second, "before the link is known")
				for range 20 {
					assert.Less(t, burst(), 1500*time.Millisecond)
				}
			})
		})
	}
}

func TestAFewLargeReadsDoNotFloodALinkWithATokenBucket(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		queue := &oneQueue{link: clock.Pacer{Rate: 1_250_000}, bucket: 800 * time.Millisecond}
		queue.delay.Store(int64(20*time.Millisecond - 4*linkDelay))
		c := startOn(t, queue)
		get := c.getter(500_000)
		time.Sleep(5 * time.Second)

		together(30, func() { _ = get(c.Within(250 * time.Millisecond)) })
		assert.Less(t, queue.link.Due(time.Now(), 0)-queue.bucket, 3*time.Second)
	})
}

// No probe can show that the link is thin before all of the first requests are due.
func TestACrowdThatStartsTogetherDelaysNoSmallCall(t *testing.T) {
	const crowdSize = 24

	for name, open := range map[string]func(*cluster) reader{
		"readers": partitionReaders(2*itemBytes, 1<<20),
		"gets": func(c *cluster) reader {
			get := c.getter(300_000)
			return func(ctx context.Context, _ int, _ func(int)) error { return get(ctx) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			longtest.Skip(t)
			virtual.Test(t, func(t *testing.T) {
				c := startOn(t, &oneQueue{link: clock.Pacer{Rate: 1e6}})
				read := open(c)
				p := c.producer(c.Current(), stele.ProducerConfig{})
				checkHolder := c.watchHolder()
				writes := c.startCalls(5, 5*time.Second, func(ctx context.Context) error {
					_, err := p.Produce(ctx, orders, stele.Record{})
					return err
				})
				defer writes.stop()

				for range 2 {
					time.Sleep(2 * recoveryTime)
					ctx := c.Within(20 * time.Second)
					together(crowdSize, func() {
						if err := read(ctx, 0, func(int) {}); ctx.Err() == nil {
							assert.NoError(t, err)
						}
					})
				}
				assert.Zero(t, writes.failed.Load())
				checkHolder()
			})
		})
	}
}

// A fetch of 1 MiB takes longer here than CallTimeout.
func TestAReaderCatchesUpOnAVeryThinLink(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		c := startOn(t, &oneQueue{link: clock.Pacer{Rate: 85_000}, apart: true})
		read := partitionReaders(2*itemBytes, 1<<20)(c)

		// The backlog takes 59 s, and the first fetch is lost. A deadline would reach the transport.
		ctx, cancel := clock.CancelAfter(t.Context(), 80*time.Second)
		defer cancel()
		require.NoError(t, read(ctx, 0, func(int) {}))
	})
}

func TestReadsThatWaitForAQuorumHoldUpNoReader(t *testing.T) {
	longtest.Skip(t)

	for _, timeout := range []time.Duration{deadline, 400 * time.Millisecond} {
		t.Run(fmt.Sprint("in ", timeout), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := startOn(t, &oneQueue{link: clock.Pacer{Rate: 1e12}})
				read := partitionReaders(itemBytes, 1<<20)(c)
				store := c.fillStore("values", 1, 500_000)
				get := func(ctx context.Context) error {
					_, err := store.Get(ctx, keyOf(0))
					return err
				}
				require.NoError(t, get(c.Ctx))

				// The members lose each other, but still serve their logs to the client.
				c.Cut(0, 1)
				c.Cut(0, 2)
				c.Cut(1, 2)
				gets := c.startCalls(100, timeout, get)
				defer gets.stop()
				time.Sleep(3 * time.Second)
				require.Zero(t, gets.take())

				took := together(3, func() { assert.NoError(t, read(c.Ctx, 0, func(int) {})) })
				t.Logf("the readers took %v", took)
				assert.Less(t, took, 1200*time.Millisecond, "the next probe shows that those reads do not use the link")
			})
		})
	}
}

// One of the members leads the lease set, and one coordinates the group.
func TestLeasesAndGroupsSurviveASilentMember(t *testing.T) {
	longtest.Skip(t)

	for _, kind := range networkKinds {
		for silent := range 3 {
			t.Run(fmt.Sprint(kind.name, "/", silent), func(t *testing.T) {
				virtual.Test(t, func(t *testing.T) {
					n := kind.start(t)
					read := partitionReaders(itemBytes, 1<<20)(n.cluster)
					checkHolder := n.watchHolder()

					n.limit()
					all := n.startReaders(read)
					defer all.stop()
					time.Sleep(2 * time.Second)

					n.CutClient(n.Current(), silent)
					n.Cut(silent, (silent+1)%3)
					n.Cut(silent, (silent+2)%3)
					time.Sleep(recoveryTime)

					all.take()
					time.Sleep(5 * time.Second)
					_, least := all.take()
					assert.Positive(t, least, "a reader has not moved to another replica")
					checkHolder()
				})
			})
		}
	}
}

// A page takes longer here than a replica gets for an ordinary read. Further replicas would only share the link.
func TestAWatchWithABacklogStartsOnAVeryThinLink(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		const values, rate = 20, 250_000
		c := start(t, client, 1, smallestMemory)
		store := c.fillStore("values", values, itemBytes)
		c.limitLink(8 * rate)
		defer time.Sleep(time.Second) // for the packets on the link
		defer c.limitLink(0)

		ctx, cancel := context.WithTimeout(c.Ctx, values*itemBytes*time.Second/rate+time.Second)
		defer cancel()
		for _, err := range store.Watch(ctx, "", 0) {
			require.NoError(t, err)
			break
		}
	})
}

func TestFetchesGrowToTheirFullSizeOnAFastLink(t *testing.T) {
	longtest.Skip(t)

	for _, roundTrip := range []time.Duration{20 * time.Millisecond, 400 * time.Millisecond} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				queue := &oneQueue{link: clock.Pacer{Rate: 1e12}}
				queue.delay.Store(int64(roundTrip - 4*linkDelay))
				c := startOn(t, queue)
				c.fillBacklog(100, itemBytes)
				time.Sleep(2 * time.Second) // for a probe, which measures the round trip

				var sizes []int
				for range 4 {
					r, err := c.Current().NewReader(c.Ctx, stele.TopicPartition{Topic: backlog}, stele.FromStart())
					require.NoError(t, err)
					v, err := r.Fetch(c.Ctx, 4<<20)
					require.NoError(t, err)
					sizes = append(sizes, len(v.Bytes()))
					r.Close()
				}
				t.Log("the sizes:", sizes)
				assert.Greater(t, sizes[len(sizes)-1], 4<<20-2*itemBytes)
			})
		})
	}
}
