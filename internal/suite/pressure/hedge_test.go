//go:build integration

package pressure

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// headStart is how long a read with time to spare waits for one replica alone.
const headStart = 500 * time.Millisecond

func TestASilentReplicaCostsEachReadOneHeadStart(t *testing.T) {
	longtest.Skip(t)

	for _, silent := range []int{1, 2} {
		t.Run(fmt.Sprint(silent, " silent"), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := start(t, client, 1, smallestMemory)
				store := c.fillStore("values", 1, 100)
				get := func() {
					_, _, err := store.GetMany(c.Ctx, keyOf(0)) // unlike Get, it shares no request
					assert.NoError(t, err)
				}
				time.Sleep(5 * time.Second) // until all replicas serve
				get()

				// The client may prefer any replica, so each is cut off in turn.
				var slowest time.Duration
				for node := range c.Len() {
					for i := range silent {
						c.CutClient(c.Current(), (node+i)%c.Len())
					}
					slowest = max(slowest, together(1500, get))
					c.Heal()
				}

				t.Logf("the slowest read took %v", slowest)
				assert.GreaterOrEqual(t, slowest, headStart)
				assert.Less(t, slowest, time.Duration(silent)*headStart+20*time.Millisecond)
			})
		})
	}
}

// together runs calls concurrently, and returns how long the slowest took.
func together(calls int, call func()) time.Duration {
	began := time.Now()
	var running sync.WaitGroup
	for range calls {
		running.Go(call)
	}
	running.Wait()
	return time.Since(began)
}

// The round trip exceeds the head start, so every read is hedged although nothing is wrong.
func TestASilentReplicaFailsNoReadOfAFarClient(t *testing.T) {
	for _, far := range []struct {
		perSecond          int
		roundTrip, timeout time.Duration
	}{
		{1000, 40 * time.Millisecond, 100 * time.Millisecond},
		{100, 40 * time.Millisecond, 100 * time.Millisecond},
		{500, 150 * time.Millisecond, 375 * time.Millisecond},
	} {
		t.Run(fmt.Sprint(far.perSecond, " a second, ", far.roundTrip, " in ", far.timeout), func(t *testing.T) {
			longtest.Skip(t)
			virtual.Test(t, func(t *testing.T) {
				c := start(t, client, 1, smallestMemory)
				get := c.getter(100)
				c.network.SetLink(client, pipenet.Link{Delay: far.roundTrip/2 - linkDelay})
				defer time.Sleep(time.Second) // for the packets on the link

				gets := c.startCalls(far.perSecond, far.timeout, get)
				defer gets.stop()

				// The client may prefer any replica, so each is cut off in turn.
				for node := range c.Len() {
					time.Sleep(2 * time.Second)
					gets.take()
					c.CutClient(c.Current(), node)
					time.Sleep(time.Second)
					assert.Zero(t, gets.failed.Load(), "without node %d", node)
					c.Heal()
				}
			})
		})
	}
}

func TestASilentReplicaFailsNoReadIfRoundTripsVary(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		// A read takes a round trip of the client, and another between the members.
		const roundTrip, jitter = 34 * time.Millisecond, 12 * time.Millisecond
		const fastest = roundTrip + 4*linkDelay
		const slowest = fastest + jitter

		// The first read that is lost can see responses to earlier reads for as long as the slowest takes. It hedges
		// once they have stopped for a quarter of the fastest, and the hedge can be as slow.
		const timeout = slowest + fastest/4 + slowest

		queue := &oneQueue{link: clock.Pacer{Rate: 1e12}, jitter: jitter}
		queue.delay.Store(int64(roundTrip - 4*linkDelay))
		c := startOn(t, queue)
		gets := c.startCalls(1000, timeout, c.getter(100))
		defer gets.stop()

		for node := range c.Len() {
			time.Sleep(2 * time.Second)
			gets.take()
			c.CutClient(c.Current(), node)
			time.Sleep(time.Second)
			assert.Zero(t, gets.failed.Load(), "without node %d", node)
			c.Heal()
		}
	})
}

// While a large response is on the link, its replica seems silent.
func TestLargeValuesDoNotMakeAFarClientHedge(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		queue := &oneQueue{link: clock.Pacer{Rate: 1_250_000}}
		queue.delay.Store(int64(80*time.Millisecond - 4*linkDelay))
		c := startOn(t, queue)
		store := c.fillStore("values", 1, 80_000)
		_, err := store.Put(c.Ctx, "small", []byte("1"))
		assert.NoError(t, err)
		time.Sleep(5 * time.Second)

		getOf := func(key string) func(context.Context) error {
			return func(ctx context.Context) error {
				_, err := store.Get(ctx, key)
				return err
			}
		}
		assert.NoError(t, getOf(keyOf(0))(c.Ctx))

		small := c.startCalls(50, 250*time.Millisecond, getOf("small"))
		defer small.stop()
		for range 20 {
			time.Sleep(time.Second)
			together(2, func() { _ = getOf(keyOf(0))(c.Within(250 * time.Millisecond)) })
		}
		assert.LessOrEqual(t, small.failed.Load(), int64(10), "of 1,200 reads, some are behind a hedge that the budget allows")
	})
}

// If all of these reads were hedged, they would need more than the link carries.
func TestHedgesDoNotFillTheThinLinkOfAFarClient(t *testing.T) {
	for _, thin := range []struct{ valueBytes, load int }{{10_000, 60}, {10_000, 80}} {
		t.Run(fmt.Sprint(thin.valueBytes, " bytes at ", thin.load, "%"), func(t *testing.T) {
			longtest.Skip(t)
			virtual.Test(t, func(t *testing.T) {
				c := start(t, client, 1, smallestMemory)
				get := c.getter(thin.valueBytes)
				c.network.SetLink(client, pipenet.Link{
					Delay:         20 * time.Millisecond,
					BitsPerSecond: 8 * readLink,
				})
				defer time.Sleep(time.Second) // for the packets on the link

				gets := c.startCalls(readLink/thin.valueBytes*thin.load/100, 100*time.Millisecond, get)
				defer gets.stop()
				measure := func(when string, delay time.Duration) {
					time.Sleep(delay)
					gets.take()
					time.Sleep(5 * time.Second)
					assert.Equal(t, 100, gets.take(), when)
				}

				measure("at first", time.Second)
				c.network.Stall(client, stallTime)
				measure("after a stall", stallTime+recoveryTime)
			})
		})
	}
}

// getter returns a function that reads a value of the given size, which all replicas serve.
func (c *cluster) getter(valueBytes int) func(context.Context) error {
	store := c.fillStore("values", 1, valueBytes)
	time.Sleep(5 * time.Second)

	get := func(ctx context.Context) error {
		_, err := store.Get(ctx, keyOf(0))
		return err
	}
	assert.NoError(c, get(c.Ctx))
	return get
}
