package partition

import (
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/network/msglimit"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// Ack is topic.Ack, which documents the fields.
type Ack struct {
	Base  storage.Offset
	Count int
	Err   error
}

// A proposer is the part of a raft group that the batcher uses. done is called exactly once,
// never from within Propose.
type proposer interface {
	Propose(data []byte, done func(raftlog.Proposal))
}

// syncProposer is a proposer that can report when an entry is in the local journal.
type syncProposer interface {
	ProposeSynced(data []byte, synced func(), done func(raftlog.Proposal))
}

// A batcher turns appends into raft entries, without a timer:
//
//   - Records of anonymous callers join the open batch. It is closed when it is full or no
//     other anonymous batch is in flight, so a lone caller does not wait and concurrent ones
//     share an entry. A second open batch would gain nothing.
//   - A batch of an idempotent producer is an entry of its own, because it must be retried
//     unchanged. Many can be in flight.
//   - Closed batches are encoded and proposed in order, within limits on their number and size.
//   - Append times never decrease: an entry gets at least the time of the last one applied or
//     proposed. The exception is a rewind. Later entries wait for it, or they would inherit the
//     time it corrects.
//
// It starts no goroutine, but runs in its callers and in the group's callbacks. It calls
// waiters without holding its lock.
type batcher struct {
	incarnation storage.Incarnation
	codec       record.Codec
	maxBytes    int
	maxInFlight int // entries
	maxFlying   int // limit of their bytes; a single entry may exceed it
	limit       msglimit.Limit
	frozen      *atomic.Bool // may be nil
	clock       clock.Clock
	builders    *batch.Builders
	latest      atomic.Int64 // last applied append time, Unix ms
	proposed    int64        // last proposed append time; owned by the goroutine that is proposing

	mu struct {
		sync.Mutex
		group     proposer // nil before bind
		open      *batch.Builder
		joined    []Waiter // calls in the open batch
		openSize  int      // their bytes
		queue     []*entry // closed, not proposed yet
		bytes     int      // size of the records without a result
		inFlight  int      // proposed entries without a result
		flying    int      // their bytes
		shared    int      // closed anonymous batches without a result
		busy      bool     // a goroutine is proposing
		rewinding bool     // the last entry proposed sets the append time back
		closed    bool
	}
}

// maxMerged is the size in bytes up to which an encoded anonymous batch is merged into the open
// batch.
const maxMerged = record.TargetBatchSize / 16

// A Waiter receives the result of one append.
type Waiter struct {
	first  int // index of its first record in the batch
	count  int
	loaded bool // the entry repeats a rewind from a backup, so it keeps its time
	Done   func(Ack)
	Synced func() // if not nil, called when the batch is in the local journal
}

// entry is one closed batch.
type entry struct {
	owner   *batcher
	data    []byte
	builder *batch.Builder // if not nil, data has yet to be built from it
	size    int            // as counted in the budgets
	shared  bool
	calls   []Waiter
	one     [1]Waiter // backs calls if the entry is not shared
}

// append accepts records that fit one batch. See Partition.Append.
func (b *batcher) append(producer record.ProducerBatch, records []record.Record, done func(Ack)) error {
	size, err := b.measure(records)
	if err != nil {
		return err
	}

	// Duplicates are recognized by whole batches, so an idempotent producer's records share no entry.
	if producer.ID != 0 {
		now := b.clock.Now()
		builder := b.builders.Get(now)
		for i := range records {
			builder.Append(&records[i])
		}
		data := builder.Build(batch.Info{Incarnation: b.incarnation, Producer: producer, Codec: b.codec})
		b.builders.Put(builder)
		return b.enqueue(data, size, Waiter{count: len(records), Done: done})
	}

	b.mu.Lock()
	if err := b.reserveLocked(size); err != nil {
		b.mu.Unlock()
		return err
	}

	b.makeRoomLocked(size)
	first := b.mu.open.Count()
	for i := range records {
		b.mu.open.Append(&records[i])
	}
	b.joinLocked(size, Waiter{first: first, count: len(records), Done: done})
	b.proposeAndUnlock()
	return nil
}

// appendBatch accepts a validated batch and takes ownership of it.
func (b *batcher) appendBatch(batch batch.Batch, records *batch.Records, call Waiter) error {
	size := len(batch.Bytes())
	call.count = int(batch.Count())

	// Merging keeps only the records: it would lose the producer, the clauses and the call of Synced.
	if call.Synced != nil || batch.Producer().ID != 0 || batch.HasClauses() || batch.RecordsSize() > maxMerged {
		if now := b.clock.Now().UnixMilli(); batch.Stamp() != now {
			batch.SetStamp(now)
		}
		return b.enqueue(batch.Bytes(), size, call)
	}

	size = batch.RecordsSize() + call.count*wire.RecordOverhead
	b.mu.Lock()
	if err := b.reserveLocked(size); err != nil {
		b.mu.Unlock()
		return err
	}

	b.makeRoomLocked(size)
	call.first = b.mu.open.Count()
	for records.Reset(batch); records.Next(); {
		b.mu.open.Append(records.Record())
	}
	b.joinLocked(size, call)
	b.proposeAndUnlock()
	return nil
}

// measure returns a bound of the encoded size of records.
func (b *batcher) measure(records []record.Record) (int, error) {
	size := 0
	for i := range records {
		n := records[i].Size()
		if n > record.MaxRecordSize {
			return 0, &record.TooLargeError{Record: i, Size: n, Max: record.MaxRecordSize}
		}
		size += n + wire.RecordOverhead
	}
	if size > record.TargetBatchSize && len(records) > 1 {
		return 0, &record.TooLargeError{Record: -1, Size: size, Max: record.TargetBatchSize}
	}
	return size, nil
}

// reserveLocked counts size bytes against the limit of pending records. If none are pending, it
// accepts any size.
func (b *batcher) reserveLocked(size int) error {
	switch {
	case b.mu.closed || b.mu.group == nil:
		return record.ErrPartitionClosed
	case b.frozen != nil && b.frozen.Load(): // under the lock, so that pending misses no entry
		return ErrFrozen
	case b.mu.bytes > 0 && b.mu.bytes+size > b.maxBytes:
		return record.ErrOverloaded
	}
	b.mu.bytes += size
	return nil
}

// pending reports whether any records have no result yet.
func (b *batcher) pending() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.bytes > 0
}

// makeRoomLocked ensures that there is an open batch with space for size bytes.
func (b *batcher) makeRoomLocked(size int) {
	if b.mu.open != nil && b.mu.open.Size()+size > b.limit.Records(record.TargetBatchSize) {
		b.closeOpenLocked()
	}
	if b.mu.open == nil {
		b.mu.open = b.builders.Get(b.clock.Now())
	}
}

func (b *batcher) joinLocked(size int, call Waiter) {
	b.mu.openSize += size
	b.mu.joined = append(b.mu.joined, call)
	if b.mu.shared == 0 {
		b.closeOpenLocked()
	}
}

// closeOpenLocked queues the open batch.
func (b *batcher) closeOpenLocked() {
	e := &entry{
		owner:   b,
		builder: b.mu.open,
		size:    b.mu.openSize,
		shared:  true,
		calls:   b.mu.joined,
	}
	b.mu.open = nil
	b.mu.openSize = 0
	b.mu.joined = make([]Waiter, 0, len(b.mu.joined))
	b.mu.shared++
	b.mu.queue = append(b.mu.queue, e)
}

// enqueue queues an entry of its own. It closes the open batch first, to keep the order of
// calls.
func (b *batcher) enqueue(data []byte, size int, call Waiter) error {
	if err := b.limit.CheckEntry(len(data)); err != nil {
		return err // raft would resend it for ever, and commit nothing after it
	}

	b.mu.Lock()
	if err := b.reserveLocked(size); err != nil {
		b.mu.Unlock()
		return err
	}

	if b.mu.open != nil {
		b.closeOpenLocked()
	}
	e := &entry{owner: b, data: data, size: size, one: [1]Waiter{call}}
	e.calls = e.one[:]
	b.mu.queue = append(b.mu.queue, e)
	b.proposeAndUnlock()
	return nil
}

// proposeAndUnlock proposes queued entries in order. One goroutine does so at a time, without
// the lock, on behalf of all.
func (b *batcher) proposeAndUnlock() {
	defer b.mu.Unlock()
	if b.mu.busy {
		return
	}
	b.mu.busy = true

	for len(b.mu.queue) > 0 && b.mayFlyLocked(b.mu.queue[0]) {
		e := b.mu.queue[0]
		b.mu.queue[0] = nil
		if len(b.mu.queue) == 1 {
			b.mu.queue = b.mu.queue[:0] // keeps its capacity
		} else {
			b.mu.queue = b.mu.queue[1:]
		}

		if b.mu.inFlight == 0 {
			b.proposed = 0 // b.latest has the last applied time, which may have been set back
		}
		rewind := e.builder == nil && batch.Of(e.data).Kind() == record.KindRewind
		b.mu.rewinding = rewind
		b.mu.inFlight++
		b.mu.flying += e.size
		group := b.mu.group
		b.mu.Unlock()

		b.proposed = max(b.proposed, b.latest.Load())
		if e.one[0].loaded {
			b.proposed = 0
		} else if rewind {
			b.proposed = b.clock.Now().UnixMilli()
		}

		if e.builder != nil {
			e.builder.SetStamp(max(e.builder.Stamp(), b.proposed))
			e.data = e.builder.Build(batch.Info{Incarnation: b.incarnation, Codec: b.codec})
			b.builders.Put(e.builder)
			e.builder = nil
		}

		if batch := batch.Of(e.data); batch.Stamp() < b.proposed {
			batch.SetStamp(b.proposed)
		}
		b.proposed = batch.Of(e.data).Stamp()

		if g, ok := group.(syncProposer); ok && e.one[0].Synced != nil {
			g.ProposeSynced(e.data, e.one[0].Synced, e.proposed)
		} else {
			group.Propose(e.data, e.proposed)
		}

		b.mu.Lock()
	}
	b.mu.busy = false
}

func (b *batcher) mayFlyLocked(e *entry) bool {
	return b.mu.inFlight == 0 || (!b.mu.rewinding && b.mu.inFlight < b.maxInFlight && b.mu.flying+e.size <= b.maxFlying)
}

// proposed is called by the group when the outcome of an entry is known.
func (e *entry) proposed(p raftlog.Proposal) {
	b := e.owner
	b.mu.Lock()
	b.mu.inFlight--
	b.mu.flying -= e.size
	b.releaseLocked(e)
	if b.mu.open != nil && b.mu.shared == 0 {
		b.closeOpenLocked()
	}
	b.proposeAndUnlock() // first, so that the group works while the callers wake
	e.end(outcome(p))
}

// releaseLocked returns a finished entry's share of the budget.
func (b *batcher) releaseLocked(e *entry) {
	b.mu.bytes -= e.size
	if e.shared {
		b.mu.shared--
	}
}

// outcome converts the result of a proposal.
func outcome(p raftlog.Proposal) Ack {
	switch {
	case p.Err != nil:
		return Ack{Err: p.Err}
	case p.Result.Err != nil:
		return Ack{Err: p.Result.Err}
	}
	if base, ok := p.Result.Value.(storage.Offset); ok { // a duplicate
		return Ack{Base: base}
	}
	return Ack{Base: p.Result.BaseOffset}
}

// end reports the result to the entry's waiters.
func (e *entry) end(a Ack) {
	for _, c := range e.calls {
		ack := a
		if a.Err == nil {
			ack.Base = a.Base + storage.Offset(c.first)
			ack.Count = c.count
		}
		c.Done(ack)
	}
}

// bind gives the batcher its group.
func (b *batcher) bind(g proposer) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.group = g
}

// close rejects further appends and fails the queued ones. The group completes those already
// proposed.
func (b *batcher) close() {
	b.mu.Lock()
	b.mu.closed = true
	if b.mu.open != nil {
		b.closeOpenLocked()
	}
	queue := b.mu.queue
	b.mu.queue = nil
	for _, e := range queue {
		b.releaseLocked(e)
	}
	b.mu.Unlock()

	for _, e := range queue {
		e.end(Ack{Err: record.ErrPartitionClosed})
	}
}
