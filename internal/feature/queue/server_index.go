package queue

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/deliver/flat"
	"github.com/stelelog/stele/internal/feature/queue/lanes"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/health/labeled"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A new index first gets the jobs that the state has, because they count against the limits. The postponed jobs follow
// from their store, and the undelivered ones from the log. Leases begin as soon as flow.usable allows.

// scanBytes is how much of the log is indexed at a time. The state is locked while its labels are added.
const scanBytes = 256 << 10

var errIndexing = raftlog.Retry(errors.New("the partition's leader is still reading the queue's jobs"))

// indexMemory divides a budget among the indexes of a node. Any of them may use three quarters. The rest is divided
// equally, so that one queue's backlog does not stop the others. It is safe for concurrent use.
type indexMemory struct {
	limit        int
	bytes, users atomic.Int64
}

// used returns the fraction of its allowance that an index of a size has.
func (m *indexMemory) used(own int) float64 {
	quarter := float64(m.limit) / 4
	return min(float64(m.bytes.Load())/(3*quarter), float64(own)*float64(max(m.users.Load(), 1))/quarter)
}

// account brings the budget up to date with f's index, and returns the result of used. It is called inside use.
func (m *indexMemory) account(f *flow) float64 {
	size := f.index.Bytes()
	m.bytes.Add(int64(size - f.counted))
	f.counted = size
	return m.used(size)
}

// release takes an index out of the budget for good.
func (m *indexMemory) release(f *flow) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.broken = true // so that nothing counts it again
	m.bytes.Add(int64(-f.counted))
	m.users.Add(-1)
}

// labelOf returns the label that a queue gives a record from the log.
func labelOf(def *queuestate.Definition, o storage.Offset, r *topic.Record, earlier *lanes.Label) lanes.Label {
	if name, original, ok := redriven(r); ok {
		label := lanes.LabelOf(&def.Flow, o, original, earlier)
		label.Foreign = name != def.Name
		return label
	}
	return lanes.LabelOf(&def.Flow, o, r, earlier)
}

// labelOfEncoded returns the label of a record from a chunk, or of a body.
func (f *flow) labelOfEncoded(o storage.Offset, encoded []byte) *lanes.Label {
	r := flat.Read(newDecoder(encoded))
	label := lanes.LabelOf(&f.def.Flow, o, &r, new(lanes.Label))
	return &label
}

// indexStarted adds the jobs that have been delivered.
func (s *server) indexStarted(ctx context.Context, f *flow) {
	var pause backoff.Request
	persist := func(step func() (done bool, err error)) {
		for done := false; !done && ctx.Err() == nil; nudge(f.recheck) {
			var err error
			if done, err = step(); err != nil {
				s.log().Debug("cannot read the jobs of a queue; retrying", zap.String("queue", f.def.Name), zap.Error(err))
				done = false
				pause.Wait(ctx, nil)
			}
		}
	}

	persist(func() (bool, error) { return true, s.indexState(f) })

	var after queuestate.Slot
	persist(func() (bool, error) { return s.indexShelf(ctx, f, &after) })
}

// indexState adds the jobs that the state has. Any that moves to disk meanwhile is left to indexShelf.
func (s *server) indexState(f *flow) error {
	start, _, err := s.leader.Bounds()
	if err != nil {
		return err
	}

	var inLog []storage.Offset
	if !s.viewFlow(f, func(_ *queuestate.State, q *queuestate.Queue) { inLog = q.InLog() }) {
		return errIndexing
	}

	var labels []*lanes.Label
	var read *chunk
	for _, o := range inLog {
		if o < start { // Retention.Bytes has removed it during its lease
			labels = append(labels, &lanes.Label{Offset: o})
			continue
		}
		if read.record(o) == nil {
			if read, err = s.readChunk(o, fetchBytes); err != nil {
				return err
			}
		}
		labels = append(labels, f.labelOfEncoded(o, read.record(o)))
	}

	s.viewFlow(f, func(_ *queuestate.State, q *queuestate.Queue) {
		for _, o := range q.Returned() {
			f.adopt(q, o)
		}
		for _, label := range labels {
			f.index.AddStarted(q, label, false, f.now())
		}
		f.hasState = true
	})
	return nil
}

// indexShelf adds some of the postponed jobs that follow a slot, and moves that on. Those that return before they
// are read are left to flow.adopt.
func (s *server) indexShelf(ctx context.Context, f *flow, after *queuestate.Slot) (done bool, err error) {
	var shelf queuestate.Shelf
	if !s.viewFlow(f, func(_ *queuestate.State, q *queuestate.Queue) { shelf = q.Shelf }) {
		return false, errIndexing
	}

	var tasks []queuestate.Task
	if shelf.Next != 0 {
		size := max(s.env.Admit.Limit.Half(parkBytes), queuestate.MaxBody+queuestate.BodyOverhead)
		if tasks, err = s.readShelf(ctx, shelf, *after, queuestate.MaxUnsettled, size); err != nil {
			return false, err
		}
	}

	labels := make([]*lanes.Label, len(tasks))
	for i, t := range tasks {
		labels[i] = f.labelOfEncoded(t.Offset, []byte(t.Body))
		*after = t.Slot
	}

	s.viewFlow(f, func(_ *queuestate.State, q *queuestate.Queue) {
		for i, t := range tasks {
			if q.Stored(shelf.ID, t.Slot) {
				f.index.AddStarted(q, labels[i], true, f.now())
			}
		}
		f.hasShelf = len(tasks) == 0
	})
	return len(tasks) == 0, nil
}

var labelBuffers = sync.Pool{New: func() any { return new([]lanes.Label) }}

// scan adds the next undelivered jobs from the log, and reports whether it has read any. It stops where the index
// is out of memory, or the state could not remember what a lease passes over. It is safe for concurrent use.
func (s *server) scan(f *flow) (bool, error) {
	start, end, err := s.leader.Bounds()
	from, to := end, end
	s.viewFlow(f, func(st *queuestate.State, q *queuestate.Queue) {
		if !f.usable() {
			return
		}
		f.scanned = q.Undelivered(max(f.scanned, start))
		if s.indexes.account(f) < 1 {
			from, to = f.scanned, min(end, st.Reach(q))
		}
	})
	if err != nil || from >= to {
		return false, err
	}

	buffer := labelBuffers.Get().(*[]lanes.Label)
	defer labelBuffers.Put(buffer)
	labels, size, err := s.readLabels(&f.def, from, to, (*buffer)[:0])
	*buffer = labels
	if err != nil {
		return false, err
	}

	var invalid uint64
	added := s.viewFlow(f, func(_ *queuestate.State, q *queuestate.Queue) {
		now := f.now()
		for i := range labels {
			if label := &labels[i]; label.Offset >= f.scanned { // unless another scan was faster
				f.index.Add(q, label, now)
				f.scanned = label.Offset + 1
				if label.InvalidPriority && label.Offset >= q.Next() {
					invalid++
				}
			}
		}
		f.readBytes += int64(size)
		f.readRecords += int64(len(labels))
	})

	if invalid > 0 {
		counters, release := s.loads.finished.Use(labeled.Key{Topic: s.topicName(), Name: f.def.Name})
		counters.InvalidPriorities.Add(invalid)
		release()
	}
	return added, nil
}

// readLabels appends the labels of the first records in [from, to). size is about the bytes that they take in the log.
func (s *server) readLabels(
	def *queuestate.Definition, from, to storage.Offset, labels []lanes.Label,
) (_ []lanes.Label, size int, _ error) {
	data, err := s.leader.Fetch(from, scanBytes)
	size = len(data)
	it := decoders.Get().(*topic.BatchRecords)
	defer decoders.Put(it)

	var last lanes.Label
	for err == nil && len(data) > 0 {
		var b topic.Batch
		if b, data, err = topic.ReadBatch(data); err != nil {
			break
		}
		for it.Reset(b); it.Next(); {
			if o := it.Offset(); o >= from && o < to {
				last = labelOf(def, o, it.Record(), &last)
				labels = append(labels, last)
			}
		}
		err = it.Err()
	}

	if err != nil || len(labels) == 0 { // repair or the next command resolves it
		return labels, 0, raftlog.Retry(cmp.Or(err, topic.ErrNotReadable))
	}
	return labels, size, nil
}

// catchUp lets a lease see the records that were committed before it, unless the index is far behind.
func (s *server) catchUp(id queuestate.Token) (err error) {
	if all := s.flows.byQueue.Load(); all != nil && (*all)[id] == nil {
		return nil // it has no flow control
	}

	var f *flow
	_ = s.viewQueue(id, func(q *queuestate.Queue, _, _ storage.Offset) { // the lease reports the error
		held := s.leader.Partition().Index > 0
		if !q.Flows() || q.Paused || held {
			return
		}

		err = errIndexing
		f = s.flows.all()[id]
		f.use(q, func() {
			if f.usable() {
				err = nil
			}
		})
	})

	if f != nil && err == nil {
		if more, _ := s.scan(f); more { // the jobs that the index has can be leased in spite of an error
			nudge(f.recheck)
		}
	}
	return err
}

// awaitIndex waits until the index of a queue has the jobs below an offset, for at most half a second.
func (s *server) awaitIndex(ctx context.Context, id queuestate.Token, end storage.Offset) {
	const step = 5 * time.Millisecond

	for range 100 {
		covered := true
		_ = s.viewQueue(id, func(q *queuestate.Queue, _, _ storage.Offset) { // the caller reports the error
			f := s.flows.all()[id]
			covered = !q.Flows()
			f.use(q, func() { covered = f.covers(end) })
		})
		if covered || clock.Sleep(ctx, step, nil) != nil {
			return
		}
	}
}
