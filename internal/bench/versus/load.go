package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	mathrand "math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// A load generates writes and counts their outcomes.
type load struct {
	api     string   // the method of the subject that is called
	values  [][]byte // by default random, so that compression gains nothing
	workers sync.WaitGroup

	remaining atomic.Int64              // writes that may still start
	latency   atomic.Pointer[histogram] // nil while latency is not recorded
	timeline  atomic.Pointer[timeline]  // nil unless the mode wants one
	acked     atomic.Int64              // records
	failed    atomic.Int64              // writes
	firstErr  atomic.Pointer[error]
}

const unlimited = 1 << 62

func newLoad(c result.Cell, writes int64) *load {
	l := &load{values: randomValues(c.ValueSize, 255+c.Batch)}
	if c.Values == "json" {
		l.values = jsonValues(c.ValueSize, max(jsonBytes/c.ValueSize, len(l.values)))
	}
	l.remaining.Store(writes)
	return l
}

func randomValues(size, n int) [][]byte {
	values := make([][]byte, n)
	for i := range values {
		values[i] = make([]byte, size)
		rand.Read(values[i])
	}
	return values
}

func (l *load) value(i int) []byte { return l.values[i%len(l.values)] }

// next reports whether another write may start.
func (l *load) next(ctx context.Context) bool { return l.remaining.Add(-1) >= 0 && ctx.Err() == nil }

// finish records the outcome of a write.
func (l *load) finish(start time.Time, records int, err error) {
	if err != nil {
		first := err // keeps err on the stack in the common case
		l.firstErr.CompareAndSwap(nil, &first)
		l.failed.Add(1)
		time.Sleep(time.Millisecond)
		return
	}
	l.acked.Add(int64(records))
	if h := l.latency.Load(); h != nil {
		h.add(time.Since(start))
	}
	if t := l.timeline.Load(); t != nil {
		t.add(start, time.Since(start))
	}
}

// stop starts no more writes and waits for those in flight.
func (l *load) stop() {
	l.remaining.Store(0)
	l.workers.Wait()
}

// err returns an error if any write failed.
func (l *load) err() error {
	if first := l.firstErr.Load(); first != nil {
		return fmt.Errorf("%d writes failed, the first with: %w", l.failed.Load(), *first)
	}
	return nil
}

// A loadShare is a set of partitions that are written in turn and share a window.
type loadShare struct {
	partitions []int
	window     int // writes in flight
}

// loadShares divides the writes in flight among the partitions.
func loadShares(partitions, inflight int) []loadShare {
	all := make([]loadShare, min(partitions, inflight))
	for p := range partitions {
		all[p%len(all)].partitions = append(all[p%len(all)].partitions, p)
	}
	for i := range inflight {
		all[i%len(all)].window++
	}
	return all
}

// startClosedLoop keeps c.Inflight writes in flight.
func (l *load) startClosedLoop(ctx context.Context, s Subject, c result.Cell, loadShares []loadShare) error {
	if async, ok := s.(AsyncProducer); ok && !c.Sync && c.Inflight > 1 && c.Batch == 1 {
		l.api = "ProduceAsync"
		for _, loadShare := range loadShares {
			l.startPipeline(ctx, async, loadShare)
		}
		return nil
	}

	l.api = "Produce"
	write := func(p, i int) error { return s.Produce(ctx, p, l.value(i)) }
	if c.Batch > 1 {
		batcher, err := as[BatchProducer](s)
		if err != nil {
			return err
		}
		l.api = "ProduceBatch"
		write = func(p, i int) error { return batcher.ProduceBatch(ctx, p, l.values[i%256:][:c.Batch]) }
	}

	for _, loadShare := range loadShares {
		for worker := range loadShare.window {
			l.workers.Go(func() {
				for i := worker; l.next(ctx); i++ {
					start := time.Now()
					l.finish(start, c.Batch, write(loadShare.partitions[i%len(loadShare.partitions)], i))
				}
			})
		}
	}
	return nil
}

type pendingWrite struct {
	future Future
	err    error // of submitting the write
	start  time.Time
}

func (l *load) await(ctx context.Context, w pendingWrite) {
	if w.err == nil {
		w.err = w.future.Wait(ctx)
	}
	l.finish(w.start, 1, w.err)
}

func (l *load) startPipeline(ctx context.Context, s AsyncProducer, loadShare loadShare) {
	window := make(chan struct{}, loadShare.window)
	pending := make(chan pendingWrite, loadShare.window)
	l.workers.Go(func() {
		defer close(pending)
		for i := 0; l.next(ctx); i++ {
			window <- struct{}{}
			start := time.Now()
			future, err := s.ProduceAsync(ctx, loadShare.partitions[i%len(loadShare.partitions)], l.value(i))
			pending <- pendingWrite{future, err, start}
		}
	})
	l.workers.Go(func() {
		for w := range pending {
			l.await(ctx, w)
			<-window
		}
	})
}

// startKeyed keeps writes with random 8-byte keys in flight. They share one window
// and complete in any order.
func (l *load) startKeyed(ctx context.Context, s KeyedProducer, inflight int) {
	type slot struct {
		key   [8]byte
		start time.Time
		done  func(error)
	}
	l.api = "ProduceKeyed"
	free := make(chan *slot, inflight)
	for range inflight {
		w := new(slot)
		w.done = func(err error) {
			l.finish(w.start, 1, err)
			free <- w
		}
		free <- w
	}
	l.workers.Go(func() {
		for i := 0; l.next(ctx); i++ {
			w := <-free
			binary.LittleEndian.PutUint64(w.key[:], mathrand.Uint64())
			w.start = time.Now()
			s.ProduceKeyed(ctx, w.key[:], l.value(i), w.done)
		}
		for range inflight {
			<-free
		}
	})
}

// startOpenLoop writes c.Rate records per second, regardless of acknowledgements.
// Latency counts from the time at which a write was due, so a stall is charged to
// every write that it delays. That time is stored in the value; see dueTime.
func (l *load) startOpenLoop(ctx context.Context, s AsyncProducer, c result.Cell) {
	l.api = "ProduceAsync"
	pending := make(chan pendingWrite, 1<<16)
	l.workers.Go(func() {
		defer close(pending)
		start := time.Now()
		for i := 0; l.next(ctx); i++ {
			due := start.Add(time.Duration(i) * time.Second / time.Duration(c.Rate))
			time.Sleep(time.Until(due))
			value := append([]byte(nil), l.value(i)...)
			binary.LittleEndian.PutUint64(value, uint64(due.Sub(processStart)))
			future, err := s.ProduceAsync(ctx, i%c.Partitions, value)
			pending <- pendingWrite{future, err, due}
		}
	})
	l.workers.Go(func() {
		for w := range pending {
			l.await(ctx, w)
		}
	})
}

// startArrivals makes blocking calls at exponentially distributed intervals, each on a goroutine
// of its own, as the requests of many users do. Latency counts from when a call was due.
func (l *load) startArrivals(ctx context.Context, perSecond int, call func(i int) error) {
	l.workers.Go(func() {
		random := mathrand.New(mathrand.NewPCG(1, 2))
		next := time.Now()
		for i := 0; l.next(ctx); i++ {
			next = next.Add(time.Duration(random.ExpFloat64() * float64(time.Second) / float64(perSecond)))
			due := next
			time.Sleep(time.Until(due))
			l.workers.Go(func() { l.finish(due, 1, call(i)) })
		}
	})
}

// dueTime returns the time at which startOpenLoop was to write value.
func dueTime(value []byte) time.Time {
	return processStart.Add(time.Duration(binary.LittleEndian.Uint64(value)))
}
