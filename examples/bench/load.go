//go:build unix

package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele"
)

// tally counts records of a partition and adds up the numbers in their values.
type tally struct{ records, sum atomic.Uint64 }

func (t *tally) add(number uint64) {
	t.records.Add(1)
	t.sum.Add(number)
}

// pump is a closed loop of producers.
type pump struct {
	k       *cluster
	limit   int64 // records; 0: until it is stopped
	phase   atomic.Int32
	issued  atomic.Int64
	acked   atomic.Int64 // in all phases
	running sync.WaitGroup

	mu  sync.Mutex
	all latencies // of the measured phase
	err error     // the first one
}

const (
	warmUp int32 = iota
	measured
	over
)

// loadShare is one goroutine's share of the load: the partitions that it produces
// to in turn, and how many records it keeps in flight.
type loadShare struct {
	partitions []int
	window     int
}

// loadShares divides the records in flight among goroutines.
func loadShares(partitions, inflight int) (ls []loadShare) {
	n := min(partitions, inflight)
	for i := range n {
		l := loadShare{window: max(1, inflight/partitions)}
		for p := i; p < partitions; p += n {
			l.partitions = append(l.partitions, p)
		}
		ls = append(ls, l)
	}
	return ls
}

func startPump(ctx context.Context, k *cluster, inflight int, limit int64) *pump {
	p := &pump{k: k, limit: limit}
	routes := k.routes()
	shares := loadShares(k.Partitions, inflight)
	if k.Via == "keyed" {
		shares = []loadShare{{window: inflight}}
	}

	for _, l := range shares {
		p.running.Go(func() {
			own := new(latencies)
			if l.window == 1 && k.Via != "keyed" {
				p.produceSync(ctx, routes, l, own)
			} else {
				p.produceAsync(ctx, routes, l, own)
			}

			p.mu.Lock()
			defer p.mu.Unlock()
			p.all.merge(own)
		})
	}
	return p
}

// nextNumber returns the number of the next record, or false if the load has ended.
func (p *pump) nextNumber() (uint64, bool) {
	if p.phase.Load() == over {
		return 0, false
	}
	n := p.issued.Add(1)
	return uint64(n), p.limit == 0 || n <= p.limit
}

// noteResult counts a record or stores its error, and reports whether its goroutine continues.
func (p *pump) noteResult(own *latencies, partition int, number uint64, took time.Duration, err error) bool {
	if err != nil {
		p.phase.Store(over)
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.err == nil {
			p.err = err
		}
		return false
	}

	p.k.sent[partition].add(number)
	p.acked.Add(1)
	if p.phase.Load() == measured {
		own.add(took)
	}
	return true
}

// produceSync sends one record at a time, and waits for each.
func (p *pump) produceSync(ctx context.Context, routes []*member, l loadShare, own *latencies) {
	value := newValue(p.k.ValueSize)
	for i := 0; ; i++ {
		number, ok := p.nextNumber()
		if !ok {
			return
		}

		partition := l.partitions[i%len(l.partitions)]
		binary.LittleEndian.PutUint64(value, number)
		began := time.Now()
		_, err := routes[partition].producer.ProduceTo(ctx, topicName, uint32(partition), stele.Record{Value: value})
		if !p.noteResult(own, partition, number, time.Since(began), err) {
			return
		}
	}
}

// slot holds one record in flight. Its callback stores the result and frees the
// slot, so the load generator allocates nothing for a record.
type slot struct {
	value     []byte
	number    uint64
	partition int // -1: it was not used yet
	began     time.Time
	took      time.Duration
	err       error
	done      func(stele.Position, error)
}

// produceAsync keeps a window of records in flight.
func (p *pump) produceAsync(ctx context.Context, routes []*member, l loadShare, own *latencies) {
	free := make(chan *slot, l.window)
	for range l.window {
		s := &slot{value: newValue(p.k.ValueSize), partition: -1}
		s.done = func(at stele.Position, err error) {
			s.partition = int(at.Partition)
			s.took = time.Since(s.began)
			s.err = err
			free <- s // never blocks: the channel can hold all slots
		}
		free <- s
	}

	// Once the load has ended, each slot is dropped as it returns, until none is in flight.
	inUse := l.window
	for i := 0; inUse > 0; i++ {
		s := <-free
		goOn := s.partition < 0 || p.noteResult(own, s.partition, s.number, s.took, s.err)
		number := uint64(0)
		ok := false
		if goOn {
			number, ok = p.nextNumber()
		}
		if !ok {
			inUse--
			continue
		}

		s.number = number
		binary.LittleEndian.PutUint64(s.value, number)
		s.began = time.Now()
		if p.k.Via == "keyed" {
			routes[0].producer.ProduceAsync(ctx, topicName, stele.Record{Key: s.value[:8], Value: s.value}, s.done)
			continue
		}
		partition := l.partitions[i%len(l.partitions)]
		routes[partition].producer.ProduceToAsync(ctx, topicName, uint32(partition), stele.Record{Value: s.value}, s.done)
	}
}

// await returns when that many records have been acknowledged, or the load has failed.
func (p *pump) await(ctx context.Context, records int64) {
	for p.acked.Load() < records && p.phase.Load() != over && ctx.Err() == nil {
		pause(ctx, time.Millisecond)
	}
}

// wait ends the load, or waits for its limit, and returns its first error.
func (p *pump) wait() error {
	if p.limit == 0 {
		p.phase.Store(over)
	}
	p.running.Wait()

	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}

// fill produces about -load bytes, and waits for them.
func fill(ctx context.Context, k *cluster) error {
	p := startPump(ctx, k, max(512, 2*k.Partitions), max(1, k.load/int64(k.ValueSize)))
	return p.wait()
}

func newValue(size int) []byte {
	v := make([]byte, size)
	_, _ = rand.Read(v) // never fails
	return v
}
