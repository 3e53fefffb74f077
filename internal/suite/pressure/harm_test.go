//go:build integration

package pressure

import (
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// These tests check that shedding does no harm to calls for which there is capacity.

// fastDisks can take many times the load of these tests.
var fastDisks = bottleneck{diskBytes: 200e6}

// A tally counts calls by their fate, once they have ended.
type tally [fates]atomic.Int64

// share returns the percentage of the calls that had a fate.
func (t *tally) share(f fate) float64 {
	var all int64
	for i := range t {
		all += t[i].Load()
	}
	return 100 * float64(t[f].Load()) / float64(all)
}

// arrive starts calls at random times for d, at an average rate per second.
func (l *load) arrive(rate float64, d, timeout time.Duration) *tally {
	all := new(tally)
	random := rand.New(rand.NewPCG(uint64(rate), uint64(d)))
	for end := time.Now().Add(d); time.Now().Before(end); {
		l.calls.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			defer cancel()
			all[l.call(ctx)].Add(1)
		})
		time.Sleep(time.Duration(random.ExpFloat64() / rate * float64(time.Second)))
	}
	return all
}

func (c *cluster) delaySyncs(delay func(member string) time.Duration) { c.syncDelay.Store(&delay) }

// stall makes all syncs wait until d has passed.
func (c *cluster) stall(d time.Duration) {
	end := time.Now().Add(d)
	c.delaySyncs(func(string) time.Duration { return time.Until(end) })
}

// forEachWriter runs a test for each way to write that can be shed.
func forEachWriter(t *testing.T, caller string, test func(t *testing.T, w way, caller string)) {
	for _, w := range ways {
		if w.writer == nil {
			continue
		}

		t.Run(w.name, func(t *testing.T) {
			longtest.Skip(t)
			if w.only != "" {
				test(t, w, w.only)
			} else {
				test(t, w, caller)
			}
		})
	}
}

// rateOf returns a rate of calls, or a much lower one for a transactor, which commits one call at a time.
func rateOf(w way, rate float64) float64 {
	if w.name == "commits" {
		return rate / 100
	}
	return rate
}

// startIdle returns a load whose writer has made some calls on disks that take no time.
func startIdle(t *testing.T, w way, caller string, noShedding bool) *load {
	l := &load{cluster: startWith(t, caller, 1, smallestMemory, noShedding)}
	l.writer = w.writer(l.cluster)
	for range 2 {
		require.Equal(t, success, l.call(l.Ctx))
	}

	l.limit(fastDisks)
	t.Cleanup(func() { l.limit(bottleneck{}) })
	return l
}

// timeFor returns the time in which some calls arrive, but at most a minute.
func timeFor(rate, calls float64) time.Duration {
	return min(time.Duration(calls/rate*float64(time.Second)), time.Minute)
}

// latencyOf returns the latency that nine of ten calls meet at a rate per second.
func (l *load) latencyOf(rate float64) time.Duration {
	var mu sync.Mutex
	var all []time.Duration

	timed := &load{cluster: l.cluster}
	timed.write = func(ctx context.Context, _ int) error {
		began := time.Now()
		assert.Equal(l, success, l.call(ctx))

		mu.Lock()
		defer mu.Unlock()
		all = append(all, time.Since(began))
		return nil
	}
	timed.arrive(rate, timeFor(rate, 1200), time.Minute)
	timed.calls.Wait()

	slices.Sort(all)
	return all[len(all)*9/10]
}

func TestADeadlineThatSomeCallsMissShedsNoOthers(t *testing.T) {
	forEachWriter(t, member, func(t *testing.T, w way, caller string) {
		virtual.Test(t, func(t *testing.T) {
			rate := rateOf(w, 400)
			l := startIdle(t, w, caller, false)

			var mu sync.Mutex
			random := rand.New(rand.NewPCG(1, 2))
			l.delaySyncs(func(string) time.Duration {
				mu.Lock()
				defer mu.Unlock()
				return time.Duration(float64(10*time.Millisecond) * math.Exp(0.7*random.NormFloat64()))
			})

			timeout := l.latencyOf(rate)
			calls := l.arrive(rate, timeFor(rate, 4000), timeout)
			l.calls.Wait()

			t.Logf("%.1f%% of the calls succeed within %v, and %.1f%% are shed", calls.share(success), timeout, calls.share(shed))
			require.Zero(t, calls[shed].Load())
			require.Greater(t, calls.share(success), 50.0, "the deadline is too tight for this test") // a limit may start below that
			require.Less(t, calls.share(success), 100.0, "the deadline is too long for this test")
		})
	})
}

func TestAllCallsSucceedAgainAfterAStall(t *testing.T) {
	forEachWriter(t, client, func(t *testing.T, w way, caller string) {
		virtual.Test(t, func(t *testing.T) {
			const timeout = 500 * time.Millisecond
			rate := rateOf(w, 200)
			l := startIdle(t, w, caller, false)
			l.syncTime.Store(int64(80 * time.Millisecond))
			l.arrive(rate, 2*time.Second, timeout)

			for _, stall := range []time.Duration{time.Second, 3 * time.Second} {
				l.stall(stall)
				during := l.arrive(rate, stall, timeout)
				recovering := l.arrive(rate, 5*time.Second, timeout)
				after := l.arrive(rate, 3*time.Second, timeout)
				l.calls.Wait()

				t.Logf("a stall of %v: %.0f%% succeed during it, %.0f%% in the next 5 s, and then %.0f%%",
					stall, during.share(success), recovering.share(success), after.share(success))
				assert.Less(t, during.share(success), 100.0, "there was no stall")
				assert.GreaterOrEqual(t, after.share(success), 95.0)
			}
		})
	})
}

// loadOn returns a load that produces to a partition.
func (c *cluster) loadOn(p *stele.Producer, topic string, partition uint32) *load {
	l := &load{cluster: c}
	l.write = func(ctx context.Context, id int) error {
		return feature.ErrOf(p.ProduceTo(ctx, topic, partition, recordOf(id)))
	}
	require.Equal(c, success, l.call(c.Ctx))
	return l
}

func TestASlowPartitionShedsNoCallsOfAHealthyOne(t *testing.T) {
	longtest.Skip(t)
	for name, row := range map[string]struct {
		slowSync    time.Duration
		healthyRate float64
	}{
		"late, beside rare calls":     {1200 * time.Millisecond, 0.5},
		"slow, beside rare calls":     {200 * time.Millisecond, 0.5},
		"late, beside frequent calls": {1200 * time.Millisecond, 60},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				const timeout, lasting = 500 * time.Millisecond, 30 * time.Second
				c := start(t, client, 1, smallestMemory)
				c.Create("single", stele.TopicConfig{Partitions: 3, Replicas: 1})
				p := c.producer(c.Current(), stele.ProducerConfig{})
				slow := c.loadOn(p, "single", 0)
				healthy := c.loadOn(p, "single", 1)

				slowNode := c.Node(c.Leader("single", 0)).Status().Name
				require.NotEqual(t, c.Leader("single", 0), c.Leader("single", 1))
				c.limit(fastDisks)
				defer c.limit(bottleneck{})
				c.delaySyncs(func(member string) time.Duration {
					if member == slowNode {
						return row.slowSync
					}
					return 10 * time.Millisecond
				})

				var slowCalls *tally
				slow.calls.Go(func() { slowCalls = slow.arrive(50, lasting, timeout) })
				healthyCalls := healthy.arrive(row.healthyRate, lasting, timeout)
				slow.calls.Wait()
				healthy.calls.Wait()

				t.Logf("%.0f%% of the slow calls succeed, and %.1f%% of the healthy ones", slowCalls.share(success), healthyCalls.share(success))
				require.Less(t, slowCalls.share(success), 90.0)
				require.Equal(t, 100.0, healthyCalls.share(success))
			})
		})
	}
}

func TestANewProducerDoesNotWaitForTheDiskOfAFollower(t *testing.T) {
	for _, name := range []string{"", "named"} {
		virtual.Test(t, func(t *testing.T) {
			c := start(t, member, 1, smallestMemory)
			follower := 0
			for follower == c.MetadataLeader() || follower == c.Leader(orders, 0) {
				follower++
			}

			const stall = 3 * time.Second
			stalled := c.Node(follower).Name()
			c.limit(fastDisks)
			defer c.limit(bottleneck{})
			c.delaySyncs(func(member string) time.Duration {
				if member == stalled {
					return stall
				}
				return time.Millisecond
			})

			began := time.Now()
			c.loadOn(c.producer(c.Node(follower), stele.ProducerConfig{Name: name}), orders, 0)
			require.Less(t, time.Since(began), stall/10)
		})
	}
}
