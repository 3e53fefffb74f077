package rsm

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A producer appends in order, so a removal would wait for ever behind the puts that a full disk refuses. While a disk is
// full, removals therefore have a producer of their own.
//
// A producer also keeps resending a record whose call has ended with an unknown outcome. That record must not be
// appended after a later call has returned through the other producer, or a put would undo the deletion that followed
// it. So a call first waits for such records of the other producer, and closes that producer if they are stuck.

// settleTime is how long a call waits for the records of the other producer whose outcome is unknown.
const settleTime = time.Second

// A purpose selects one of the two producers of a Log.
type purpose uint8

const (
	ordinary purpose = iota
	removal
)

func (p purpose) other() purpose { return 1 - p }

type purposeKey struct{}

func purposeOf(ctx context.Context) purpose {
	p, _ := ctx.Value(purposeKey{}).(purpose)
	return p
}

// AsRemoval returns a context whose appends may use the reserve of a full disk. They must lead to the removal of data.
// It reports false if the cluster version does not allow that yet.
func (l *Log) AsRemoval(ctx context.Context) (context.Context, bool) {
	if l.env.Meta.ClusterVersion() < since.StoreRemovals {
		return ctx, false
	}
	return context.WithValue(ctx, purposeKey{}, removal), true
}

// OnFullDisk reports whether a replica of the log is known to be on a full disk.
func (l *Log) OnFullDisk() bool {
	return l.anyPartition(func(full, _ int) bool { return full > 0 })
}

// lacksMajorityWithRoom reports whether so many replicas are on full disks that the log refuses writes.
func (l *Log) lacksMajorityWithRoom() bool {
	return l.anyPartition(func(full, replicas int) bool { return 2*full >= replicas })
}

// anyPartition reports whether f holds for a partition, given its numbers of replicas on full disks and in all.
func (l *Log) anyPartition(f func(full, replicas int) bool) bool {
	t, _ := l.env.Meta.TopicByIncarnation(l.topic.Incarnation) // an unknown topic has no partitions
	return slices.ContainsFunc(t.Partitions, func(p metastore.Partition) bool {
		full := 0
		for _, a := range p.Replicas {
			if m, _ := l.env.Meta.Member(a.Node); m.Liveness.Impairment == metastore.DiskFull {
				full++
			}
		}
		return f(full, len(p.Replicas))
	})
}

// A writer is a producer of a Log.
type writer struct {
	producer *topic.Producer
	unknown  atomic.Uint64 // counts the records whose calls have ended with an unknown outcome
	settled  atomic.Uint64 // how many of those the producer is known to be done with
	replaced atomic.Bool
}

// writers holds the producers of a Log.
type writers struct {
	current [2]atomic.Pointer[writer] // by purpose; nil until it is needed

	mu struct { // held to create a writer
		sync.Mutex
		configure func(*producer.Producer) // may be nil
		closed    bool
	}
}

// writer returns the writer for a purpose, which it creates if necessary.
func (l *Log) writer(p purpose) (*writer, error) {
	ws := &l.writers
	if w := ws.current[p].Load(); w != nil {
		return w, nil
	}

	ws.mu.Lock()
	defer ws.mu.Unlock()
	if w := ws.current[p].Load(); w != nil {
		return w, nil
	}
	if ws.mu.closed {
		return nil, ErrClosed
	}

	created, err := l.manager.NewProducer(topic.ProducerConfig{})
	if err != nil {
		return nil, err
	}
	if ws.mu.configure != nil {
		ws.mu.configure((*producer.Producer)(created))
	}

	w := &writer{producer: created}
	ws.current[p].Store(w)
	return w, nil
}

// ConfigureProducers has configure called with each producer of the log, before its use. It must precede the first append.
func (l *Log) ConfigureProducers(configure func(*producer.Producer)) {
	ws := &l.writers
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.mu.configure = configure
	configure((*producer.Producer)(ws.current[ordinary].Load().producer))
}

// Close fails the appends in progress.
func (l *Log) Close() {
	ws := &l.writers
	ws.mu.Lock()
	ws.mu.closed = true
	ws.mu.Unlock()

	for p := range ws.current {
		if w := ws.current[p].Load(); w != nil {
			abort(w.producer)
		}
	}
}

// write appends a record with the producer for the purpose of ctx.
func (l *Log) write(ctx context.Context, partition uint32, r topic.Record) (storage.Offset, producer.Receipt, error) {
	if ctx == nil {
		return 0, producer.Receipt{}, topic.ErrNoContext
	}
	p := purposeOf(ctx)

	for {
		l.settle(ctx, p.other())
		w, err := l.writer(p)
		if err != nil {
			return 0, producer.Receipt{}, err
		}

		earlier := w.unknown.Load()
		offset, receipt, err := l.produce(ctx, w.producer, partition, r)
		switch {
		case request.IsUnknown(err):
			w.unknown.Add(1)
		case err == nil && partition == commands && w.settled.Load() < earlier:
			w.settled.Store(earlier) // the producer keeps their order
		case errors.Is(err, topic.ErrClosed) && w.replaced.Load():
			l.writers.current[p].CompareAndSwap(w, nil)
			continue // the record was not appended, and its caller has closed nothing
		}
		return offset, receipt, err
	}
}

// settle returns once the producer for a purpose will send no more records whose calls have ended.
func (l *Log) settle(ctx context.Context, p purpose) {
	w := l.writers.current[p].Load()
	if w == nil {
		return
	}
	unknown := w.unknown.Load()
	if w.settled.Load() == unknown {
		return
	}

	// The call must have time left for its own record.
	wait := settleTime
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2)
	}
	flushing, cancel := clock.CancelAfter(ctx, wait)
	defer cancel()

	switch {
	case w.producer.Flush(flushing) == nil:
		w.settled.Store(unknown)
	case ctx.Err() == nil: // otherwise the call appends nothing
		w.replaced.Store(true)
		abort(w.producer)
		l.writers.current[p].CompareAndSwap(w, nil) // only now, or another call could pass while it still sends
	}
}
