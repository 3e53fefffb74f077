package outbox

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/engine/send"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// A Store holds undelivered batches. Calls for different targets are concurrent.
type Store interface {
	// Oldest returns a target's oldest undelivered items, which must be durable: at least one if
	// there is any, and otherwise at most maxBytes.
	Oldest(to ext.Partition, maxBytes int) (copystate.Stream, []copystate.Item, error)
	// Settle drops a target partition's items up to and including the stream position through. It
	// need not be durable.
	Settle(to ext.Partition, through copystate.Mark, discarded bool) error
}

// Counters count the work of dispatchers.
type Counters struct {
	Delivered, Discarded atomic.Uint64 // records
	Failures             atomic.Uint64 // attempts

	pace pace
}

// A Dispatcher delivers the items of a Store, through the node's sender, until Life ends.
type Dispatcher struct {
	Life     context.Context
	Host     ext.Host
	Store    Store
	Counters *Counters
	Waiters  *Waiters
	Logger   *zap.Logger
	What     string // as in send.Stream

	start   sync.Once
	streams send.Group[ext.Partition]
}

// Wake notifies the dispatcher that a target has new items.
func (d *Dispatcher) Wake(to ext.Partition) {
	d.start.Do(func() {
		d.streams = send.Group[ext.Partition]{Life: d.Life, Sender: d.Host.Env().Sender, Go: d.Host.Go, Open: d.open}
	})
	d.streams.Wake(to)
}

func (d *Dispatcher) open(to ext.Partition) send.Stream {
	t, _ := d.Host.Env().Meta.TopicByIncarnation(to.Incarnation) // an unknown topic has no name
	log := d.Logger.WithLazy(zap.String("topic", t.Name), zap.Stringer("incarnation", to.Incarnation), zap.Uint32("partition", to.Index))
	return send.Stream{
		Source:   target{d, to, t.Name, log},
		Topic:    t.Name,
		What:     d.What,
		Logger:   log,
		Failures: &d.Counters.Failures,
	}
}

// A target is the send.Source of one partition's items.
type target struct {
	*Dispatcher
	to    ext.Partition
	topic string
	log   *zap.Logger
}

func (t target) Next(maxBytes int) (r send.Request, err error) {
	began := time.Now()
	stream, items, err := t.Store.Oldest(t.to, maxBytes)
	if err != nil || len(items) == 0 {
		return r, err
	}
	batch, counts, err := merge(items)
	if err != nil {
		return r, err
	}
	marks := make([]copystate.Mark, len(items))
	for i := range items {
		marks[i] = items[i].Mark
	}
	r.Bytes = len(batch)
	r.Send = func(ctx context.Context) error { return t.deliver(ctx, stream, batch, marks, counts) }
	if len(batch) < maxBytes/4 {
		r.Wait = func(ctx context.Context) {
			if t.Host.Env().Sender.Demand.Has(t.topic) {
				return
			}
			t.Waiters.Linger(ctx, t.Counters.pace.linger(began, time.Now(), t.Counters.Delivered.Load()))
		}
	}
	return r, nil
}

// deliver sends the merged batch of some items, and drops from the store those that the target
// confirms.
func (t target) deliver(ctx context.Context, stream copystate.Stream, batch []byte, marks []copystate.Mark, counts []uint32) error {
	span := copystate.Span{Stream: stream, First: marks[0], Last: marks[len(marks)-1]}
	last, err := copystate.Send(ctx, t.Host, t.to, span, batch)
	counter := &t.Counters.Delivered
	dead := err != nil && ProvenDead(t.Life, t.Host.Env().Meta, t.to)
	if dead {
		counter = &t.Counters.Discarded
		last = span.Last
		err = nil
		t.log.Warn("discarding undelivered records of a deleted topic", zap.Int("bytes", len(batch)))
	}
	if err == nil {
		err = t.Store.Settle(t.to, last, dead)
	}
	for i := 0; err == nil && i < len(marks) && marks[i].Compare(last) <= 0; i++ {
		counter.Add(uint64(counts[i]))
	}
	return err
}

// ProvenDead reports whether a majority of the metadata voters confirms that the topic was
// permanently deleted. A refusal by the target does not show that: the topic may be undeleted.
func ProvenDead(ctx context.Context, meta *metastore.Store, to ext.Partition) bool {
	if !errors.Is(CheckTargets(meta, to), topic.ErrTopicDeleted) {
		return false
	}
	_, err := meta.Confirm(ctx, metastore.IncarnationDead(to.Incarnation))
	return err == nil
}

// Combine returns the items of several buffers as one item per partition, in which the records of
// each buffer stay adjacent.
func Combine(buffers [][]copystate.Item) ([]copystate.Item, error) {
	if len(buffers) == 1 {
		return buffers[0], nil
	}
	byTarget := map[ext.Partition][]copystate.Item{}
	for _, items := range buffers {
		for _, item := range items {
			byTarget[item.To] = append(byTarget[item.To], item)
		}
	}
	combined := make([]copystate.Item, 0, len(byTarget))
	for to, items := range byTarget {
		batch, _, err := merge(items)
		if err != nil {
			return nil, err
		}
		combined = append(combined, copystate.Item{To: to, Batch: batch})
	}
	return combined, nil
}

// merge verifies items, and returns them as one batch with the record count of each.
func merge(items []copystate.Item) (merged []byte, counts []uint32, err error) {
	var builder batch.Builder
	var records topic.BatchRecords
	for i, item := range items {
		b, _, err := topic.ReadBatch(item.Batch)
		if err != nil {
			return nil, nil, err
		}
		counts = append(counts, b.Count())
		if len(items) == 1 {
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
	return builder.Build(batch.Info{Incarnation: items[0].To.Incarnation}), counts, nil
}
