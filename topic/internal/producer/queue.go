package producer

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/partition"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
	"github.com/stelelog/stele/topic/record"
)

// queue is a producer's way to one partition, in one life of the topic.
//
//	queue    calls that wait, in their order; those that are waiting when a
//	         batch may be sent are encoded into it, at most to its bound
//	flight   batches that were numbered and are not answered, in their order
//
// Invariants:
//   - The sequences of flight follow each other without gap, and end at next.
//   - A batch is sent when all before it in flight are on their way, so a
//     partition meets them in order; one that it meets too early is refused as
//     out of order and sent again.
//   - All batches on their way go to one node. Forward requests keep their order;
//     the older calls do not, so they carry one batch at a time.
//   - Flight spans at most maxInFlight batches, counting answered ones, so that the
//     partition still remembers the first.
//   - After a failure nothing is sent before all that is on its way was
//     answered; then flight is sent again from its front (recover).
//   - Only a batch that certainly was not appended, with no other of flight in
//     doubt, may be taken out of flight or get other numbers: an old copy of
//     it would be taken for what now has its numbers.
type queue struct {
	wire.Address
	p     *Producer
	topic string
	place metastore.Partition
	limit int // bytes of a batch's records

	waiting atomic.Int64              // bytes in queue
	trouble atomic.Pointer[time.Time] // when it last failed; nil: not since it last succeeded
	over    atomic.Bool               // ended
	outbox  outbox                    // of the goroutine that calls back
	onTurn  func()                    // turn

	mu struct {
		sync.Mutex
		queue      []*call // nil for those that gave up, but for the first
		gone       int     // how many have left the queue's front
		flight     []*pendingBatch
		out        int    // of flight on their way
		to         Target // of the last attempt
		serial     bool   // it went in a topic.produce call
		link       *link  // last used
		claimed    int    // batches so far
		held       bool   // at the gate
		failures   int    // since the last success
		identity   identity
		asking     bool // for an identity
		next       record.Sequence
		recovering bool
		running    bool // recover is
		renew      bool // the identity is of no use any more
		pause      backoff.Request
		last       error     // of the last attempt
		advanced   time.Time // of the last success
		rejection  diskRejection
		ended      error
		due        bool // turn will be called
		watches    watches
		untold     []ending // of callbacks, in their order
		telling    bool     // somebody is calling back
	}
}

func newQueue(p *Producer, v *topicView, partition uint32) *queue {
	l := &queue{
		Address: wire.Address{Incarnation: v.topic.Incarnation, Partition: partition}, p: p, topic: v.topic.Name,
		place: v.topic.Partitions[partition],
		limit: min(p.cfg.MaxBatchBytes, int(v.topic.Config.MaxBatchBytes)),
	}
	l.onTurn = l.turn
	return l
}

// enqueue queues the pieces of a call that began at since. They hold their sizes
// of the producer's room. A call that nobody waits for ends with ctx.
func (l *queue) enqueue(ctx context.Context, since time.Time, pieces ...*call) {
	var done <-chan struct{}
	if pieces[0].async {
		done = ctx.Done()
	}
	l.mu.Lock()
	var out []ending
	for _, c := range pieces {
		if err := l.mu.ended; err != nil {
			c.lane, c.state = l, callEnded
			l.p.room.give(c.size)
			out = append(out, ending{c, ended{record.NoOffset, notSent(err)}})
			continue
		}
		if l.p.cfg.Acks == record.AcksNone && c.condition == nil {
			out = append(out, ending{c, ended{base: record.NoOffset}})
			c, done = c.detach(l), nil
		}
		c.since = since
		if l.p.env.Trace != nil {
			c.values = ctx
		}
		if done != nil {
			l.watchLocked(ctx, done, c)
		}
		l.queueLocked(c)
		l.waiting.Add(int64(c.size))
	}
	l.unlock(l.pumpSoonLocked(out))
}

func (l *queue) queueLocked(c *call) {
	c.lane, c.state = l, callWaiting
	c.place = l.mu.gone + len(l.mu.queue)
	l.mu.queue = append(l.mu.queue, c)
}

// pumpSoonLocked has what may be sent to a leader on this node sent in the next
// turn of the node's loop, and not at once: what is produced until then joins the
// batch. A loop with nothing to do takes its turn right away, so one record alone
// does not wait; a busy one has more in each batch. Forming a batch as soon as
// one might be sent makes batches that then wait for the loop with what they
// have: a half to a quarter as many records each, it was measured, with 512 in
// flight over 1, 16 and 128 partitions.
//
// A batch for another node is formed with the next request to it. Either may first
// wait at the producer's gate.
func (l *queue) pumpSoonLocked(out []ending) []ending {
	return l.scheduleLocked(out, !l.hasLargeBatch())
}

// release is called when the gate that held the lane opens.
func (l *queue) release() {
	l.mu.Lock()
	l.mu.held = false
	l.unlock(l.scheduleLocked(nil, false))
}

func (l *queue) scheduleLocked(out []ending, gated bool) []ending {
	if l.mu.ended != nil || l.mu.recovering {
		return out // the end has told all, and recover pumps
	}
	out = l.passLocked(out)
	if l.mu.due || gated && l.mu.held || l.fullLocked() || len(l.mu.queue) == 0 && l.unsentLocked() == nil {
		return out
	}
	switch to := l.p.env.Router.Leader(l.Address, l.place); {
	case gated && to.Sure && l.p.gate.hold(l):
		l.mu.held = true
	case to.Local != nil && to.Local.OnTurn(l.onTurn):
		l.mu.due = true
	case to.Node != 0 && l.p.canForward():
		l.mu.due = true
		l.linkLocked(to.Node).schedule(l)
	default:
		return l.pumpLocked(out)
	}
	return out
}

// turn is called by the loop, which must not wait until a batch is compressed,
// nor for the lock of a lane that does that.
func (l *queue) turn() {
	if l.p.cfg.Codec == record.CodecNone || !l.p.spawn(l.pump) {
		l.pump()
	}
}

func (l *queue) pump() {
	l.mu.Lock()
	l.mu.due = false
	l.unlock(l.pumpLocked(nil))
}

// pumpLocked sends what may be sent.
func (l *queue) pumpLocked(out []ending) []ending {
	for l.mu.ended == nil && !l.mu.recovering {
		out = l.passLocked(out)
		b := l.unsentLocked()
		if b == nil && len(l.mu.queue) == 0 || l.fullLocked() {
			return out
		}
		if !l.identifyLocked() {
			return out
		}
		to := l.p.env.Router.Leader(l.Address, l.place)
		if l.mu.out > 0 && (to.Local != l.mu.to.Local || to.Node != l.mu.to.Node) {
			return out
		}
		l.mu.to = to
		if to.Local == nil && to.Node == 0 {
			l.mu.last = l.p.env.Router.WhyNoLeader(l.Address, l.place)
			l.recoverLocked()
			return out
		}
		if b == nil {
			b = l.claimLocked()
		}
		l.numberLocked(b)
		if b.sent {
			l.p.env.Stats.Retries.Add(1)
		}
		b.flying, b.sent, b.behind = true, true, l.mu.out > 0
		b.ticket = l.p.gate.enter()
		l.mu.out++
		l.mu.serial = to.Local == nil && !l.p.canForward()
		if to.Local == nil {
			l.sendRemote(b, to)
		} else if err := l.sendLocal(b, to.Local); err != nil {
			out = l.answerLocked(out, b, 0, err)
		}
	}
	return out
}

// fullLocked reports whether as much as may be is on its way.
func (l *queue) fullLocked() bool {
	switch {
	case l.mu.out == 0:
		return false
	case l.mu.serial || l.mu.out >= l.p.cfg.MaxInFlight:
		return true
	case l.mu.out < len(l.mu.flight): // the next batch is already formed
		return false
	case l.mu.claimed-l.mu.flight[0].ordinal >= maxInFlight:
		return true
	}
	// A small batch for a remote leader fills until the one before it is answered,
	// or acknowledged early.
	return l.mu.to.Local == nil && !l.hasLargeBatch() && !l.mu.flight[l.mu.out-1].synced
}

// largeBatch is the size in bytes from which the fixed cost of an entry is negligible.
const largeBatch = 64 << 10

// hasLargeBatch reports whether the next batch would gain little by waiting.
func (l *queue) hasLargeBatch() bool { return l.waiting.Load() >= min(largeBatch, int64(l.limit)) }

// unsentLocked returns the first batch of flight that is not on its way.
func (l *queue) unsentLocked() *pendingBatch {
	for _, b := range l.mu.flight {
		if !b.flying {
			return b
		}
	}
	return nil
}

// claimLocked encodes waiting calls into a new batch at the end of flight.
func (l *queue) claimLocked() *pendingBatch {
	b := &pendingBatch{since: l.mu.queue[0].since, ordinal: l.mu.claimed}
	l.mu.claimed++
	builders := l.p.env.Builders
	builder := builders.Get(l.p.env.Clock.Now())
	if size := l.inPlaceSizeLocked(); size > 0 {
		builder.Reserve(size)
	}
	n, room := 0, min(len(l.mu.queue), 1024, l.limit/wire.RecordOverhead)
	b.values = l.p.life
	b.calls, b.counts = make([]*call, 0, room), make([]int, 0, room)
	var condition *storage.Offset
claiming:
	for _, c := range l.mu.queue {
		switch {
		case c == nil:
		case c.isMark():
			c.state = callEnded
			b.after = append(b.after, ending{call: c})
		case b.size > 0 && (b.size+c.size > l.limit || c.condition != nil || condition != nil):
			break claiming
		case b.share != nil: // it may be abandoned, which must not affect other calls
			break claiming
		default:
			if b.size == 0 && c.values != nil {
				b.values = context.WithoutCancel(c.values)
			}
			for i := range c.records {
				builder.Append(&c.records[i])
			}
			c.state, c.batch, c.place = callClaimed, b, len(b.calls)
			b.calls, b.counts = append(b.calls, c), append(b.counts, len(c.records))
			b.share, condition = c.share, c.condition
			b.size += c.size
			b.count += len(c.records)
			c.records = nil
		}
		n++
	}
	l.dequeueLocked(n)
	l.waiting.Add(-int64(b.size))
	b.data = builder.Build(batch.Info{
		Incarnation: l.Incarnation, Codec: l.p.cfg.Codec,
		Producer: record.ProducerBatch{ID: l.mu.identity.id, Epoch: l.mu.identity.epoch, First: l.mu.next},
	})
	builders.Put(builder)
	if condition != nil {
		b.data = batch.Of(b.data).WithCondition(*condition).Bytes()
	}
	b.first, b.numbered = l.mu.next, true
	if l.mu.identity.id != 0 {
		l.mu.next += record.Sequence(b.count)
	}
	l.mu.flight = append(l.mu.flight, b)
	return b
}

// inPlaceSizeLocked bounds the size of the next batch's records if it is worth
// building in place, and returns 0 otherwise. The bound is loose for small records.
func (l *queue) inPlaceSizeLocked() int {
	if l.p.cfg.Codec != record.CodecNone {
		return 0
	}
	size, count := 0, 0
	for _, c := range l.mu.queue {
		if c == nil {
			continue
		}
		if c.condition != nil || size > 0 && size+c.size > l.limit {
			break
		}
		size, count = size+c.size, count+len(c.records)
		if c.share != nil {
			break
		}
	}
	if size < 10*wire.RecordOverhead*count {
		return 0
	}
	return size
}

// dequeueLocked takes n calls, and those behind them that gave up, from the
// front of the queue.
func (l *queue) dequeueLocked(n int) {
	for n < len(l.mu.queue) && l.mu.queue[n] == nil {
		n++
	}
	clear(l.mu.queue[:n])
	l.mu.gone += n
	if n == len(l.mu.queue) {
		n, l.mu.queue = 0, l.mu.queue[:0] // the whole of it is used again
	}
	l.mu.queue = l.mu.queue[n:]
}

// numberLocked gives a batch its numbers, again if it had others.
func (l *queue) numberLocked(b *pendingBatch) {
	if b.sent && b.given {
		b.data, b.given = bytes.Clone(b.data), false
	}
	if b.numbered {
		return
	}
	b.first, b.numbered = l.mu.next, true
	l.mu.next += record.Sequence(b.count)
	batch.Of(b.data).SetProducer(record.ProducerBatch{ID: l.mu.identity.id, Epoch: l.mu.identity.epoch, First: b.first})
}

// sendLocal appends a batch to the leader on this node. With an error nothing
// was appended, and there is no answer.
func (l *queue) sendLocal(b *pendingBatch, r LocalLeader) error {
	if err := r.Refuses(); err != nil {
		return err
	}
	b.given = true
	_, end := l.p.env.Trace.Begin(b.values, l.operation(request.OpCommit, b, l.p.env.Node))
	call := partition.Waiter{Done: func(a partition.Ack) {
		a.Err = r.Reopen(a.Err)
		end(a.Err)
		l.answered(b, a.Base, a.Err)
	}}
	if l.p.cfg.Acks == record.AcksLeader {
		call.Synced = func() { l.p.spawn(func() { l.synced(b) }) } // the raft loop must not wait for the lane
	}
	err := r.Append(batch.Of(b.data), call)
	if err != nil {
		end(err)
	}
	return err
}

// operation is what is done to a batch.
func (l *queue) operation(name string, b *pendingBatch, leader raftlog.NodeID) request.Operation {
	return request.Operation{Name: name, Topic: l.topic, Partition: int(l.Partition), Records: b.count, Bytes: len(b.data), Leader: leader}
}

// answered takes in what became of a batch.
func (l *queue) answered(b *pendingBatch, base storage.Offset, err error) {
	l.mu.Lock()
	if l.mu.ended != nil {
		l.mu.Unlock()
		return
	}
	out := l.answerLocked(nil, b, base, err)
	l.unlock(l.pumpSoonLocked(l.ackSyncedLocked(out)))
	if _, fenced := errors.AsType[*record.FencedError](err); fenced {
		l.p.fence(err)
	}
}

func (l *queue) answerLocked(out []ending, b *pendingBatch, base storage.Offset, err error) []ending {
	l.mu.out--
	b.flying = false
	b.ticket.leave()
	_, conflict := errors.AsType[*record.ConflictError](err)
	if err == nil || conflict {
		l.mu.pause, l.mu.last, l.mu.rejection = backoff.Request{}, nil, diskRejection{}
		l.mu.failures, l.mu.advanced = 0, l.p.env.Clock.Now()
		l.p.advanced.Store(l.mu.advanced.UnixNano())
		l.trouble.Store(nil)
	}
	if conflict { // final for every copy of the batch, and leaves no gap in the sequence
		b.unknown = false
		l.p.env.Stats.Conflicts.Add(1)
		out = l.removeLocked(out, b, record.NoOffset, err)
	} else if err == nil {
		s := l.p.env.Stats
		s.Batches.Add(1)
		s.Records.Add(uint64(b.count))
		s.Bytes.Add(uint64(len(b.data)))
		out = l.removeLocked(out, b, base, nil)
	} else {
		if !followsOverload(l.mu.last, err, b.behind) {
			l.mu.last = err
		}
		l.noteDiskFullLocked(err)
		out = l.failedLocked(out, b, err)
	}
	if l.mu.recovering && l.mu.ended == nil {
		l.recoverLocked()
	}
	return out
}

// removeLocked takes a batch out of flight and ends its calls. Callbacks wait
// for those of the batches before it.
func (l *queue) removeLocked(out []ending, b *pendingBatch, base storage.Offset, err error) []ending {
	i := slices.Index(l.mu.flight, b)
	if err != nil {
		out = l.abandonLocked(out, i, err)
	}
	l.mu.flight = slices.Delete(l.mu.flight, i, i+1)
	l.p.room.give(b.size)
	if i == 0 {
		return b.end(out, base, l.about(err))
	}
	before := l.mu.flight[i-1]
	for _, e := range b.end(nil, base, l.about(err)) {
		if !e.call.async {
			out = append(out, e)
		} else {
			before.after = append(before.after, e)
		}
	}
	return out
}

// end ends what is left of the batch's calls, all of them with err or else from
// base on.
func (b *pendingBatch) end(out []ending, base storage.Offset, err error) []ending {
	if err != nil && b.unknown && !errors.Is(err, raftlog.ErrOutcomeUnknown) {
		err = raftlog.Unknown(wire.WithoutOutcome(request.Wrap("the records may have been appended", err)))
	}
	out = slices.Grow(out, len(b.calls)+len(b.after))
	for i, c := range b.calls {
		if c != nil {
			c.state = callEnded
			e := ended{base: base, err: err}
			if err != nil {
				e.base = record.NoOffset
			}
			out = append(out, ending{c, e})
		}
		base += storage.Offset(b.counts[i])
	}
	out = append(out, b.after...)
	b.calls, b.after = nil, nil
	return out
}

// unlock gives the lane's lock back and tells calls what became of them: those
// that wait at once, the others by their callbacks, in the order of out and
// behind all that ended before.
//
// Callbacks have a goroutine while there are any, and not that of an answer:
// the group's would stop while one waits, and two of other nodes' answers may
// be on their way at once.
func (l *queue) unlock(out []ending) {
	waiting := out[:0]
	for _, e := range out {
		if e.call.async {
			l.unwatchLocked(e.call)
			l.mu.untold = append(l.mu.untold, e)
		} else if e.call.acked > 0 {
			l.endAcked(e)
		} else {
			waiting = append(waiting, e)
		}
	}
	if len(l.mu.untold) > 0 && !l.mu.telling {
		l.mu.telling = true
		l.p.tells(l, true)
		go l.callBack()
	}
	l.mu.Unlock() // and those that are called back may be other calls by now
	for _, e := range waiting {
		e.call.ready <- e.ended
	}
}
