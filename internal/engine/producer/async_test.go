package producer_test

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

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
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
		rig.Pass(wait)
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
			virtual.Test(t, func(t *testing.T) {
				rng := rand.New(rand.NewPCG(1, 1))
				c := rig.New(t, 4, 1)
				c.Config = func(cfg *topic.Config) { cfg.CallTimeout = 2 * time.Second }
				c.StartAll()
				made, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Partitions: 1, Replicas: 3})
				require.NoError(t, err)
				leader := c.Leader("orders", 0)
				n := map[string]*rig.Node{"the leader": leader, "a follower": c.Follower(made.Partitions[0], leader), "a node without a replica": c.Outside(made.Partitions[0])}[from]
				p := rig.NewProducer(t, n, topic.ProducerConfig{MaxInFlight: 5, MaxBatchBytes: 1 << 10})
				a := &callbackLog{t: t}
				c.SetLoss(0.1)
				for i := range 600 {
					p.ProduceAsync(t.Context(), "orders", rig.Record(fmt.Sprint(i)), a.next(time.Duration(rng.IntN(4))*time.Millisecond))
					if i%7 == 0 {
						rig.Pass(time.Duration(rng.IntN(5)) * time.Millisecond)
					}
					if i%200 == 100 {
						lead := c.Leader("orders", 0).ID
						c.Isolate(lead, true)
						rig.Pass(time.Duration(rng.IntN(3)) * time.Second)
						c.Isolate(lead, false)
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
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 3, 1)
		c.Config = func(cfg *topic.Config) { cfg.CallTimeout = time.Second }
		c.StartAll()
		c.Create("orders", 1)
		leader := c.Leader("orders", 0)
		p := rig.NewProducer(t, leader, topic.ProducerConfig{MaxInFlight: 1})
		_, err := p.Produce(t.Context(), "orders", rig.Record("first"))
		require.NoError(t, err)
		c.Isolate(leader.ID, true)
		a := &callbackLog{t: t}
		for range 3 { // one in flight, two queued
			p.ProduceAsync(t.Context(), "orders", rig.Record("async"), a.next(0))
			synctest.Wait()
		}
		_, err = p.Produce(t.Context(), "orders", rig.Record("never"))
		require.ErrorIs(t, err, raftlog.ErrRetry, "one that waits is told")
		rig.Pass(5 * time.Second)
		require.Zero(t, a.told.Load())
		hurried, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		gone := make(chan error, 1)
		p.ProduceAsync(hurried, "orders", rig.Record("never"), func(_ topic.Position, err error) { gone <- err })
		require.ErrorIs(t, <-gone, context.DeadlineExceeded, "and one whose context ended")
		c.Isolate(leader.ID, false)
		require.NoError(t, p.Flush(t.Context()))
		require.EqualValues(t, 3, a.told.Load())
		require.NotContains(t, c.Running()[0].Dump("orders", 0), "never")
	})
}

// Callbacks may produce, even while other callers keep the buffer full.
//
// Property: L4
func TestCallbacksMayProduce(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 2)
		for _, n := range c.Running() {
			p := rig.NewProducer(t, n, topic.ProducerConfig{MaxBufferedBytes: 1 << 10})
			ended := make(chan error)
			var chain func(left int) func(topic.Position, error)
			chain = func(left int) func(topic.Position, error) {
				return func(_ topic.Position, err error) {
					if left == 0 || err != nil {
						ended <- err
						return
					}
					p.ProduceAsync(t.Context(), "orders", topic.Record{Key: rig.KeyFor(uint32(left%2), 2), Value: make([]byte, 300)}, chain(left-1))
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
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 4)
		for _, n := range c.Running() {
			p := rig.NewProducer(t, n, topic.ProducerConfig{})
			require.NoError(t, p.Flush(t.Context()), "of nothing")
			ctx, stop := context.WithCancel(t.Context())
			ended := make(chan bool)
			go func() { // a producer that never pauses
				defer close(ended)
				for ctx.Err() == nil {
					p.ProduceAsync(t.Context(), "orders", topic.Record{Value: make([]byte, 700)}, nil)
					rig.Pass(500 * time.Microsecond)
				}
			}()
			for range 20 {
				var checked atomic.Int64
				for i := range 40 {
					p.ProduceAsync(t.Context(), "orders", topic.Record{Key: rig.KeyFor(uint32(i%4), 4), Value: make([]byte, 100)}, func(_ topic.Position, err error) {
						rig.Pass(time.Millisecond)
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
		n := c.Node(1)
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		_, err := p.ProduceTo(t.Context(), "orders", 0, rig.Record("first"))
		require.NoError(t, err)
		c.Isolate(1, true)
		rig.Pass(3 * time.Second)
		impatient, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		var checked atomic.Int64
		for range 10 {
			p.ProduceAsync(impatient, "orders", topic.Record{Key: rig.KeyFor(0, 4)}, func(topic.Position, error) { checked.Add(1) })
		}
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err = p.Flush(short)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		rig.OneOutcome(t, err)
		require.Zero(t, checked.Load())
		require.NoError(t, p.Flush(t.Context()))
		require.EqualValues(t, 10, checked.Load())
		c.Isolate(1, false)
	})
}

// A full buffer gives a typed error at once.
func TestFailWhenFull(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{MaxBufferedBytes: 1 << 10, FailWhenFull: true})
		c.Isolate(1, true)
		rig.Pass(3 * time.Second)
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
			rig.OneOutcome(t, err)
			rig.SaysWhere(t, err, "orders/0", "240", "940", "1024", "MaxBufferedBytes")
		}
		require.Zero(t, time.Since(begun))
		p.ProduceAsync(t.Context(), "orders", topic.Record{Value: make([]byte, 30)}, func(_ topic.Position, err error) { answered <- err })
		require.Empty(t, answered, "a small one has room, and waits for its leader")
		c.Isolate(1, false)
		require.NoError(t, <-answered)
		require.NoError(t, <-answered)
	})
}

// Buffer space is granted in call order.
//
// Property: L4
func TestLargeCallsAreNotOvertakenForEver(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{MaxBufferedBytes: 4 << 10})
		_, err := p.Produce(t.Context(), "orders", rig.Record("first"))
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		for range 8 {
			go func() {
				for ctx.Err() == nil {
					_, _ = p.Produce(t.Context(), "orders", topic.Record{Value: make([]byte, 900)})
				}
			}()
		}
		rig.Pass(50 * time.Millisecond)
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = p.Produce(short, "orders", topic.Record{Value: make([]byte, 100<<10)})
		require.NoError(t, err)
		given, cancel := context.WithCancel(t.Context())
		go p.Produce(given, "orders", topic.Record{Value: make([]byte, 100<<10)})
		rig.Pass(time.Millisecond)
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
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 1, 1)
		c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		var checked atomic.Int64
		for range 100 {
			p.ProduceAsync(t.Context(), "orders", rig.Record("x"), func(topic.Position, error) {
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
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 1, 1)
		c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		var checked atomic.Bool
		p.ProduceAsync(t.Context(), "orders", rig.Record("x"), func(topic.Position, error) {
			rig.Pass(5 * time.Second)
			checked.Store(true)
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := p.Close(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		rig.OneOutcome(t, err)
		require.False(t, checked.Load())
		require.NoError(t, c.Node(1).Topics.Close())
		require.True(t, checked.Load())
		require.NoError(t, p.Close(t.Context()))
	})
}
