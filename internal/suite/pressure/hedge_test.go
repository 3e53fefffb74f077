//go:build integration

package pressure

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
)

const (
	// readLink is the rate of the client's link, in bytes per second.
	readLink = 5_000_000
	// stallTime is how long that link carries nothing, and recoveryTime how soon afterwards all must be well.
	stallTime    = 2 * time.Second
	recoveryTime = 10 * time.Second
	// headStart is how long a read with time to spare waits for one replica alone.
	headStart = 500 * time.Millisecond
)

func TestGetsOnAThinLinkRecoverFromAStall(t *testing.T) {
	longtest.Skip(t)

	for _, get := range []struct {
		valueBytes int
		timeout    time.Duration
	}{
		{10_000, deadline},
		{50_000, deadline},
		{50_000, 400 * time.Millisecond},
		{50_000, 10 * time.Second},
	} {
		t.Run(fmt.Sprint(get.valueBytes, " bytes in ", get.timeout), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				start(t, client, 1, smallestMemory).stallGets(get.valueBytes, get.timeout)
			})
		})
	}
}

// stallGets stalls the client's link while calls of Get use 60% of it.
func (c *cluster) stallGets(valueBytes int, timeout time.Duration) {
	store := c.storeWithValue("values", valueBytes)
	write := c.smallWrites()
	checkBystanders := c.watchBystanders()

	c.limitLink(8 * readLink)
	writes := c.startCalls(20, deadline, write)
	defer writes.stop()
	gets := c.startCalls(readLink/valueBytes*6/10, timeout, func(ctx context.Context) error {
		_, err := store.Get(ctx, keyOf(0))
		return err
	})
	defer gets.stop()

	allSucceed := func(when string) {
		gets.take()
		writes.take()
		time.Sleep(5 * time.Second)
		assert.Equal(c, 100, gets.take(), "percent of the reads %s", when)
		assert.Equal(c, 100, writes.take(), "percent of the writes %s", when)
	}

	allSucceed("before the stall")
	c.network.Stall(client, stallTime)
	time.Sleep(stallTime + recoveryTime)
	allSucceed("after the stall")
	checkBystanders()
}

func TestASilentReplicaCostsEachReadOneHeadStart(t *testing.T) {
	longtest.Skip(t)

	for _, silent := range []int{1, 2} {
		t.Run(fmt.Sprint(silent, " silent"), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := start(t, client, 1, smallestMemory)
				store := c.storeWithValue("values", 100)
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

// storeWithValue opens a store on the caller, and gives its first key an incompressible value.
func (c *cluster) storeWithValue(name string, valueBytes int) *kv.Store {
	store, err := kv.Open(c.Ctx, c.Current(), name, kv.Config{})
	require.NoError(c, err)

	value := make([]byte, valueBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	c.OK(store.Put(c.Ctx, keyOf(0), value))
	return store
}

// smallWrites returns a function that appends a record or writes a key, in turn.
func (c *cluster) smallWrites() func(context.Context) error {
	p := c.producer(c.Current(), stele.ProducerConfig{})
	store := c.storeWithValue("small", 100)

	var turn atomic.Int64
	return func(ctx context.Context) (err error) {
		if turn.Add(1)%2 == 0 {
			_, err = p.Produce(ctx, orders, stele.Record{Value: []byte("paid")})
		} else {
			_, err = store.Put(ctx, keyOf(0), []byte("paid"))
		}
		return err
	}
}

// A trickle makes calls at a fixed rate, whatever becomes of them.
type trickle struct {
	succeeded, failed atomic.Int64
	stop              func()
}

func (c *cluster) startCalls(perSecond int, timeout time.Duration, call func(context.Context) error) *trickle {
	ctx, cancel := context.WithCancel(c.Context())
	var running sync.WaitGroup
	t := &trickle{stop: func() { cancel(); running.Wait() }}

	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(time.Second / time.Duration(perSecond)) {
			running.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, timeout)
				defer cancel()
				if call(ctx) == nil {
					t.succeeded.Add(1)
				} else {
					t.failed.Add(1)
				}
			})
		}
	})
	return t
}

// take returns the percentage of the calls that have succeeded since it was last called.
func (t *trickle) take() int {
	succeeded := t.succeeded.Swap(0)
	return int(100 * succeeded / max(succeeded+t.failed.Swap(0), 1))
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
