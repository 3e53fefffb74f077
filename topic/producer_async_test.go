package topic_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// callbackLog collects callbacks and checks their order.
type callbackLog struct {
	t     *testing.T
	asked int
	told  atomic.Int64
	inUse atomic.Bool
	last  storage.Offset
	errs  int
}

func (a *callbackLog) next(wait time.Duration) func(topic.Position, error) {
	n := a.asked
	a.asked++
	return func(at topic.Position, err error) {
		assert := func(ok bool, format string, args ...any) {
			if !ok {
				a.t.Errorf(format, args...)
			}
		}
		assert(!a.inUse.Swap(true), "callback %d runs beside another one", n)
		pass(wait)
		assert(int(a.told.Add(1)) == n+1, "callback %d overtook another one", n)
		if err == nil {
			assert(a.errs > 0 && at.Offset == 0 || at.Offset >= a.last, "offset %d after %d", at.Offset, a.last)
			a.last = at.Offset
		} else {
			a.errs++
		}
		a.inUse.Store(false)
	}
}

// Property: P6
func TestCallbacksOfAPartitionKeepTheirOrder(t *testing.T) {
	for _, from := range []string{"the leader", "a follower", "a node without a replica"} {
		t.Run(from, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rng := rand.New(rand.NewPCG(1, 1))
				c := newCluster(t, 4, 1)
				c.config = func(cfg *topic.Config) { cfg.CallTimeout = 2 * time.Second }
				c.startAll()
				made, err := c.node(1).topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Partitions: 1, Replicas: 3})
				require.NoError(t, err)
				leader := c.leader("orders", 0)
				n := map[string]*node{"the leader": leader, "a follower": c.follower(made.Partitions[0], leader), "a node without a replica": c.outside(made.Partitions[0])}[from]
				p := producer(t, n, topic.ProducerConfig{MaxInFlight: 5, MaxBatchBytes: 1 << 10})
				a := &callbackLog{t: t}
				c.mu.Lock()
				c.loss = 0.1
				c.mu.Unlock()
				for i := range 600 {
					p.ProduceAsync(t.Context(), "orders", record(fmt.Sprint(i)), a.next(time.Duration(rng.IntN(4))*time.Millisecond))
					if i%7 == 0 {
						pass(time.Duration(rng.IntN(5)) * time.Millisecond)
					}
					if i%200 == 100 {
						lead := c.leader("orders", 0).id
						c.isolate(lead, true)
						pass(time.Duration(rng.IntN(3)) * time.Second)
						c.isolate(lead, false)
					}
				}
				require.NoError(t, p.Close(t.Context()))
				require.EqualValues(t, 600, a.told.Load(), "Close waits for callbacks")
			})
		})
	}
}

// An expired record's callback waits for those of earlier records, whose outcome is unknown
// while there is no leader.
//
// Property: P6
func TestExpiredRecordKeepsCallbackOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		c.config = func(cfg *topic.Config) { cfg.CallTimeout = time.Second }
		c.startAll()
		c.create("orders", 1)
		leader := c.leader("orders", 0)
		p := producer(t, leader, topic.ProducerConfig{MaxInFlight: 1})
		_, err := p.Produce(t.Context(), "orders", record("first"))
		require.NoError(t, err)
		c.isolate(leader.id, true)
		a := &callbackLog{t: t}
		for range 3 { // one in flight, two queued
			p.ProduceAsync(t.Context(), "orders", record("async"), a.next(0))
			synctest.Wait()
		}
		_, err = p.Produce(t.Context(), "orders", record("never"))
		require.ErrorIs(t, err, raftlog.ErrRetry, "one that waits is told")
		pass(5 * time.Second)
		require.Zero(t, a.told.Load())
		hurried, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		gone := make(chan error, 1)
		p.ProduceAsync(hurried, "orders", record("never"), func(_ topic.Position, err error) { gone <- err })
		require.ErrorIs(t, <-gone, context.DeadlineExceeded, "and one whose context ended")
		c.isolate(leader.id, false)
		require.NoError(t, p.Flush(t.Context()))
		require.EqualValues(t, 3, a.told.Load())
		require.NotContains(t, c.running()[0].dump("orders", 0), "never")
	})
}

// Callbacks may produce, even while other callers keep the buffer full.
//
// Property: L4
func TestCallbacksMayProduce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		c.create("orders", 2)
		for _, n := range c.running() {
			p := producer(t, n, topic.ProducerConfig{MaxBufferedBytes: 1 << 10})
			ended := make(chan error)
			var chain func(left int) func(topic.Position, error)
			chain = func(left int) func(topic.Position, error) {
				return func(_ topic.Position, err error) {
					if left == 0 || err != nil {
						ended <- err
						return
					}
					p.ProduceAsync(t.Context(), "orders", topic.Record{Key: keyFor(uint32(left%2), 2), Value: make([]byte, 300)}, chain(left-1))
				}
			}
			const chains = 8
			for range chains {
				go p.ProduceAsync(t.Context(), "orders", topic.Record{Value: make([]byte, 300)}, chain(50))
			}
			for range chains {
				require.NoError(t, <-ended)
			}
			require.NoError(t, p.Close(t.Context()))
		}
	})
}

// Flush waits for earlier records only.
//
// Property: P6
func TestFlushWaitsForWhatCameBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		c.create("orders", 4)
		for _, n := range c.running() {
			p := producer(t, n, topic.ProducerConfig{})
			require.NoError(t, p.Flush(t.Context()), "of nothing")
			ctx, stop := context.WithCancel(t.Context())
			ended := make(chan bool)
			go func() { // a producer that never pauses
				defer close(ended)
				for ctx.Err() == nil {
					p.ProduceAsync(t.Context(), "orders", topic.Record{Value: make([]byte, 700)}, nil)
					pass(500 * time.Microsecond)
				}
			}()
			for range 20 {
				var checked atomic.Int64
				for i := range 40 {
					p.ProduceAsync(t.Context(), "orders", topic.Record{Key: keyFor(uint32(i%4), 4), Value: make([]byte, 100)}, func(_ topic.Position, err error) {
						pass(time.Millisecond)
						checked.Add(1)
					})
				}
				require.NoError(t, p.Flush(t.Context()))
				require.EqualValues(t, 40, checked.Load())
			}
			stop()
			<-ended
			require.NoError(t, p.Close(t.Context()))
			require.NoError(t, p.Flush(t.Context()), "of what was closed: all is answered")
		}
		// Without a quorum, Flush ends with its context. Canceled calls neither delay it nor
		// cause repeated callbacks.
		n := c.node(1)
		p := producer(t, n, topic.ProducerConfig{})
		_, err := p.ProduceTo(t.Context(), "orders", 0, record("first"))
		require.NoError(t, err)
		c.isolate(1, true)
		pass(3 * time.Second)
		impatient, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		var checked atomic.Int64
		for range 10 {
			p.ProduceAsync(impatient, "orders", topic.Record{Key: keyFor(0, 4)}, func(topic.Position, error) { checked.Add(1) })
		}
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err = p.Flush(short)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		oneOutcome(t, err)
		require.Zero(t, checked.Load())
		require.NoError(t, p.Flush(t.Context()))
		require.EqualValues(t, 10, checked.Load())
		c.isolate(1, false)
	})
}

// A full buffer gives a typed error at once.
func TestFailWhenFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		c.create("orders", 1)
		p := producer(t, c.node(1), topic.ProducerConfig{MaxBufferedBytes: 1 << 10, FailWhenFull: true})
		c.isolate(1, true)
		pass(3 * time.Second)
		answered := make(chan error, 1)
		p.ProduceAsync(t.Context(), "orders", topic.Record{Value: make([]byte, 900)}, func(_ topic.Position, err error) { answered <- err })
		begun := time.Now()
		for _, produce := range []func() error{
			func() error {
				_, err := p.Produce(t.Context(), "orders", topic.Record{Value: make([]byte, 200)})
				return err
			},
			func() (err error) {
				p.ProduceAsync(t.Context(), "orders", topic.Record{Value: make([]byte, 200)}, func(_ topic.Position, e error) { err = e })
				return err
			},
		} {
			err := produce()
			var full *topic.BufferFullError
			require.ErrorAs(t, err, &full)
			require.Equal(t, topic.BufferFullError{Size: 240, Used: 940, Max: 1024}, *full)
			require.ErrorIs(t, err, raftlog.ErrRetry)
			oneOutcome(t, err)
			saysWhere(t, err, "orders/0", "240", "940", "1024", "MaxBufferedBytes")
		}
		require.Zero(t, time.Since(begun))
		p.ProduceAsync(t.Context(), "orders", topic.Record{Value: make([]byte, 30)}, func(_ topic.Position, err error) { answered <- err })
		require.Empty(t, answered, "a small one has room, and waits for its leader")
		c.isolate(1, false)
		require.NoError(t, <-answered)
		require.NoError(t, <-answered)
	})
}

// Buffer space is granted in call order.
//
// Property: L4
func TestLargeCallsAreNotOvertakenForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		c.create("orders", 1)
		p := producer(t, c.node(1), topic.ProducerConfig{MaxBufferedBytes: 4 << 10})
		_, err := p.Produce(t.Context(), "orders", record("first"))
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		for range 8 {
			go func() {
				for ctx.Err() == nil {
					_, _ = p.Produce(t.Context(), "orders", topic.Record{Value: make([]byte, 900)})
				}
			}()
		}
		pass(50 * time.Millisecond)
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = p.Produce(short, "orders", topic.Record{Value: make([]byte, 100<<10)})
		require.NoError(t, err)
		given, cancel := context.WithCancel(t.Context())
		go p.Produce(given, "orders", topic.Record{Value: make([]byte, 100<<10)})
		pass(time.Millisecond)
		cancel() // a canceled call does not block later ones
		_, err = p.Produce(short, "orders", topic.Record{Value: make([]byte, 100<<10)})
		require.NoError(t, err)
		stop()
		require.NoError(t, p.Close(t.Context()))
	})
}

// A callback that calls runtime.Goexit, as a failed assertion does, does not stop later
// callbacks.
//
// Property: L4
func TestCallbacksThatEndTheirGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		c.create("orders", 1)
		p := producer(t, c.node(1), topic.ProducerConfig{})
		var checked atomic.Int64
		for range 100 {
			p.ProduceAsync(t.Context(), "orders", record("x"), func(topic.Position, error) {
				checked.Add(1)
				runtime.Goexit()
			})
		}
		require.NoError(t, p.Close(t.Context()))
		require.EqualValues(t, 100, checked.Load())
	})
}

// Producer.Close waits for callbacks until its context ends. Manager.Close waits without limit.
//
// Property: L2
func TestCloseWaitsForCallbacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		c.create("orders", 1)
		p := producer(t, c.node(1), topic.ProducerConfig{})
		var checked atomic.Bool
		p.ProduceAsync(t.Context(), "orders", record("x"), func(topic.Position, error) {
			pass(5 * time.Second)
			checked.Store(true)
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := p.Close(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		oneOutcome(t, err)
		require.False(t, checked.Load())
		require.NoError(t, c.node(1).topics.Close())
		require.True(t, checked.Load())
		require.NoError(t, p.Close(t.Context()))
	})
}
