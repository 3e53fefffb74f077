package outbox

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/relay"
)

const (
	// At most largeSends requests merge up to largeSend bytes. The others merge up to
	// smallSend instead of waiting, so that a stuck target delays no other.
	largeSends = 8
	largeSend  = topic.TargetBatchSize / 2
	smallSend  = 16 << 10

	// After a small request the next one waits a multiple of its duration, so batches
	// grow with the load.
	lingerFactor = 8
	maxLinger    = 50 * time.Millisecond

	maxPause = time.Second
	// warnEvery is the least interval between warnings, warnAfter the number of
	// consecutive failures that deserves one.
	warnEvery = time.Minute
	warnAfter = 10
)

// A Store holds undelivered batches. Calls for different targets are concurrent.
type Store interface {
	// Oldest returns a target's first unsettled items, which must be durable: at least
	// one if there is any, and otherwise at most maxBytes.
	Oldest(to ext.Partition, maxBytes int) (relay.Stream, []relay.Item, error)
	// Settle drops a target's items through a mark. It need not be durable.
	Settle(to ext.Partition, through relay.Mark, discarded bool) error
}

// Counters count the work of dispatchers.
type Counters struct {
	Delivered, Discarded atomic.Uint64 // records
	Failures             atomic.Uint64 // attempts
}

// A Dispatcher delivers the items of a Store until Life ends. It runs one goroutine for
// each target that has items, and none otherwise.
type Dispatcher struct {
	Life     context.Context
	Host     ext.Host
	Store    Store
	Counters *Counters
	Waiters  *Waiters
	Logger   *zap.Logger

	large atomic.Int32 // requests in progress

	mu     sync.Mutex
	woken  map[ext.Partition]bool // has an element for each goroutine
	warned time.Time
}

// Wake tells the dispatcher that a target has new items.
func (d *Dispatcher) Wake(to ext.Partition) {
	d.mu.Lock()
	if d.woken == nil {
		d.woken = map[ext.Partition]bool{}
	}
	_, running := d.woken[to]
	d.woken[to] = running
	d.mu.Unlock()
	if !running {
		d.Host.Go(func() { d.run(to) })
	}
}

// retire reports whether the goroutine of a target that had no items may end.
func (d *Dispatcher) retire(to ext.Partition) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.woken[to] {
		d.woken[to] = false
		return false
	}
	delete(d.woken, to)
	return true
}

func (d *Dispatcher) run(to ext.Partition) {
	clk := d.Host.Env().Clock
	for failures := 0; d.Life.Err() == nil; {
		limit, began := smallSend, clock.System().Now()
		if failures == 0 && d.reserve() {
			limit = largeSend
		}
		sent, err := d.attempt(to, limit)
		if limit == largeSend {
			d.large.Add(-1)
		}
		if err != nil {
			d.Counters.Failures.Add(1)
			if failures = min(failures+1, warnAfter); failures == warnAfter {
				d.warn(to, err)
			}
			_ = clock.Sleep(d.Life, clk, backoff.Nth(failures, 5*time.Millisecond, maxPause), nil) // the loop checks Life
			continue
		}
		if failures = 0; sent == 0 && d.retire(to) {
			return
		}
		if sent > 0 && sent < limit/2 {
			d.Waiters.Linger(d.Life, clk, min(lingerFactor*clock.System().Now().Sub(began), maxLinger))
		}
	}
}

// reserve reports whether another large request may start.
func (d *Dispatcher) reserve() bool {
	if d.large.Add(1) > largeSends {
		d.large.Add(-1)
		return false
	}
	return true
}

// attempt sends a target's oldest items and returns their size.
func (d *Dispatcher) attempt(to ext.Partition, limit int) (sent int, err error) {
	stream, items, err := d.Store.Oldest(to, limit)
	if err != nil || len(items) == 0 {
		return 0, err
	}
	batch, counts, err := merge(items)
	if err != nil {
		return 0, err
	}
	span := relay.Span{Stream: stream, First: items[0].Mark, Last: items[len(items)-1].Mark}
	last, err := relay.Send(d.Life, d.Host, to, span, batch)
	counter, dead := &d.Counters.Delivered, err != nil && d.provenDead(to)
	if dead {
		counter, last, err = &d.Counters.Discarded, span.Last, nil
		d.logger(to).Warn("discarding undelivered records of a deleted topic", zap.Int("bytes", len(batch)))
	}
	if err == nil {
		err = d.Store.Settle(to, last, dead)
	}
	for i := 0; err == nil && i < len(items) && items[i].Mark.Compare(last) <= 0; i++ {
		counter.Add(uint64(counts[i]))
	}
	return len(batch), err
}

// provenDead reports whether a majority confirms that the topic is gone for good. A
// refusal by the target does not show that: the topic may be undeleted.
func (d *Dispatcher) provenDead(to ext.Partition) bool {
	meta := d.Host.Env().Meta
	if !errors.Is(CheckTargets(meta, to), topic.ErrTopicDeleted) {
		return false
	}
	_, err := meta.Confirm(d.Life, metastore.IncarnationDead(to.Incarnation))
	return err == nil
}

// merge verifies items, and returns them as one batch with the record count of each.
func merge(items []relay.Item) (batch []byte, counts []uint32, err error) {
	var builder topic.BatchBuilder
	var records topic.BatchRecords
	for i, item := range items {
		b, _, err := topic.ReadBatch(item.Batch)
		if err != nil {
			return nil, nil, err
		}
		if counts = append(counts, b.Count()); len(items) == 1 {
			return item.Batch, counts, nil
		}
		if i == 0 {
			builder.Reset(time.UnixMilli(b.Stamp()))
		}
		for records.Reset(b); records.Next(); {
			builder.Append(records.Record())
		}
		if err := records.Err(); err != nil {
			return nil, nil, err
		}
	}
	return builder.Build(topic.BatchInfo{Incarnation: items[0].To.Incarnation}), counts, nil
}

func (d *Dispatcher) warn(to ext.Partition, err error) {
	now := clock.System().Now()
	d.mu.Lock()
	due := now.Sub(d.warned) >= warnEvery
	if due {
		d.warned = now
	}
	d.mu.Unlock()
	if due && d.Life.Err() == nil {
		d.logger(to).Warn("cannot deliver records; retrying", zap.Error(err))
	}
}

func (d *Dispatcher) logger(to ext.Partition) *zap.Logger {
	t, _ := d.Host.Env().Meta.TopicByIncarnation(to.Incarnation) // an unknown topic has no name
	return d.Logger.With(zap.String("topic", t.Name), zap.Stringer("incarnation", to.Incarnation), zap.Uint32("partition", to.Index))
}
