package producer

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// maxRenewed is how often a batch gets a new producer ID or epoch before its calls fail.
const maxRenewed = 3

// errRenewed ends a batch that cannot be resent, if the success of an earlier one has cleared the queue's last error.
var errRenewed = errors.New("topic: the producer needed a new identity before the batch was acknowledged")

// failedLocked handles a failed attempt: it ends the queue, drops the batch or starts a retry.
func (q *queue) failedLocked(out []completion, b *pendingBatch, err error) []completion {
	if out, ok := q.deniedLocked(out, b, err); ok {
		return out
	}

	outcome := raftlog.OutcomeOf(err)
	var fenced *record.FencedError
	switch {
	case errors.Is(err, record.ErrTopicIncarnationMismatch), errors.Is(err, record.ErrSealed),
		errors.Is(err, record.ErrRetired), errors.Is(err, record.ErrTopicDeleted):
		if !errors.Is(err, record.ErrTopicIncarnationMismatch) && !errors.Is(err, record.ErrTopicDeleted) {
			err = fmt.Errorf("%w (%w)", record.ErrTopicDeleted, err)
		}
		q.p.invalidate(q)
		return q.endLocked(out, err)

	case errors.As(err, &fenced):
		q.p.refuseCalls(err) // before any caller sees the error and writes elsewhere
		return q.endLocked(out, err)

	case q.queueKind != plainQueue:
		return q.failedMessagesLocked(out, b, err)

	case q.p.cfg.Anonymous:
		// Without sequence numbers, a resend after an unknown outcome could append the batch twice.
		if outcome != raftlog.OutcomeRetry {
			return q.removeLocked(out, b, record.NoOffset, err)
		}
		q.mu.recovering = true
		return out

	case q.needsNewIdentityLocked(b, err):
		q.mu.recovering = true
		q.mu.renew = true
		b.renewed++
		if b.renewed > maxRenewed || outcome == raftlog.OutcomeUnknown {
			return q.removeLocked(out, b, record.NoOffset, err)
		}
		return out

	case outcome == raftlog.OutcomeRefused: // dropping it leaves a gap in the sequence
		q.mu.recovering = true
		q.mu.renew = true
		return q.removeLocked(out, b, record.NoOffset, err)
	}

	b.unknown = b.unknown || outcome == raftlog.OutcomeUnknown
	q.mu.recovering = true
	return out
}

// needsNewIdentityLocked reports whether no retry with the same sequence numbers can succeed.
func (q *queue) needsNewIdentityLocked(b *pendingBatch, err error) bool {
	if errors.Is(err, record.ErrUnknownProducer) {
		return true
	}
	var order *record.OutOfOrderError
	if !errors.As(err, &order) {
		return false
	}
	// A gap closes when earlier batches are appended, unless there are none.
	return order.First < order.Next || (q.mu.batches[0] == b && !b.behind)
}

// forgetAfter is the time without a failure after which retries start over at their shortest pause. A
// queue whose callers gave up during an outage has had no success to reset it.
const forgetAfter = 4 * backoff.MaxRequest

// recoverLocked starts recover once no batch is in flight.
func (q *queue) recoverLocked() {
	q.mu.recovering = true
	now := time.Now()
	if last := q.failedAt.Swap(&now); last != nil && now.Sub(*last) > forgetAfter {
		q.mu.pause = backoff.Request{}
		q.mu.failures = 0
	}
	if q.mu.inFlight > 0 || q.mu.running {
		return
	}
	q.mu.running = q.p.spawn(q.recover)
}

// recover backs off and resends, until a batch is in flight or none is left.
func (q *queue) recover() {
	for {
		q.mu.Lock()
		pause := q.pauseLocked()
		tried := q.mu.to
		q.mu.Unlock()

		q.backOff(pause, tried)

		q.mu.Lock()
		if q.mu.ended != nil || q.p.lifetime.Err() != nil {
			q.mu.running = false
			q.mu.Unlock()
			return
		}

		out := q.settleLocked(nil)
		q.mu.recovering = false
		out = q.pumpLocked(out)

		// If sending failed at once, no response will start another recovery, so this one goes on.
		done := !q.mu.recovering || q.mu.inFlight > 0
		if done {
			q.mu.running = false
		}
		q.unlock(out)
		if done {
			return
		}
	}
}

// quickRetries is how often a queue without a local replica retries after a
// millisecond. Only its own attempts tell it when a leader transfer is over.
const quickRetries = 4

// pauseLocked returns the delay before the next attempt.
func (q *queue) pauseLocked() time.Duration {
	q.mu.failures++
	if q.mu.failures <= quickRetries && raftlog.OutcomeOf(q.mu.last) == raftlog.OutcomeRetry && q.p.env.Router.Informed(q.Address) == nil {
		return time.Millisecond
	}
	return q.mu.pause.Next()
}

// backOff waits for d, or until the local replica opens or its leader differs from the one tried.
func (q *queue) backOff(d time.Duration, tried Target) {
	var changed <-chan struct{}
	if _, assigned := q.place.On(q.p.env.Node); assigned {
		changed = q.p.env.Router.Opened()
	}
	if r := q.p.env.Router.Replica(q.Address); r != nil {
		changed = r.Changed.Wait()
		if q.p.env.Router.Informed(q.Address) != nil && q.p.env.Router.Leader(q.Address, q.place) != tried {
			return
		}
	}
	_ = clock.Sleep(q.p.lifetime, d, changed)
}

// settleLocked does the work that needs that no batch is in flight: it expires calls and renumbers
// batches.
func (q *queue) settleLocked(out []completion) []completion {
	// Withdrawn records leave a gap, and a batch that may have been appended cannot be renumbered to close it.
	if q.hasWithdrawnLocked() && slices.ContainsFunc(q.mu.batches, func(b *pendingBatch) bool { return b.unknown }) {
		q.mu.renew = true
	}

	if q.mu.renew {
		// Under a new identity, the partition would not recognize a batch that it has already appended.
		for i := 0; i < len(q.mu.batches); {
			if b := q.mu.batches[i]; b.unknown || b.abandoned != nil {
				out = q.removeLocked(out, b, record.NoOffset, cmp.Or(b.abandoned, q.mu.last, errRenewed))
			} else {
				i++
			}
		}
		q.renumberLocked(0)
		q.mu.renew = false
		q.mu.identity.used = true
	}

	if q.queueKind == writeQueue {
		out = q.giveUpMessagesLocked(out)
	}
	out = q.dropWithdrawnLocked(out)
	q.excuseUploadLocked()
	return q.expireLocked(out)
}

// renumberLocked makes all pending batches get new sequence numbers, from next.
func (q *queue) renumberLocked(next record.Sequence) {
	q.mu.next = next
	for _, b := range q.mu.batches {
		b.numbered = false
	}
}

// expireLocked ends calls that have waited for a leader for CallTimeout and
// certainly were not appended.
func (q *queue) expireLocked(out []completion) []completion {
	if q.mu.last == nil {
		return out
	}
	limit := time.Now().Add(-q.p.env.CallTimeout)
	if q.advancedSinceLocked(limit) {
		return out
	}

	err := q.notTakenLocked(nil)
	out = q.expireFlightLocked(out, limit, err)
	for _, c := range q.mu.calls {
		switch {
		case c == nil || c.isMark():
			continue
		case !c.since.Before(limit):
			return out
		case c.async && len(q.mu.batches) > 0:
			continue // its callback must not precede those of the batches
		}
		c.state = callEnded
		out = append(out, completion{c, result{record.NoOffset, err}})
		out = append(out, q.leaveLocked(c)...)
	}
	return out
}

// advancedSinceLocked reports whether the queue's records are merely queued behind
// others. An overloaded leader may be busy with any of the producer's partitions.
func (q *queue) advancedSinceLocked(t time.Time) bool {
	return q.mu.advanced.After(t) || (errors.Is(q.mu.last, raftlog.ErrOverloaded) && q.p.advanced.Load() > t.UnixNano())
}

// noteUploadLocked notes that a batch has crossed a slow link only to fail with err. It ignores the second failure in a
// row that names no leader, so that the calls of a partition that has none end soon.
func (q *queue) noteUploadLocked(b *pendingBatch, err error) {
	// After a refusal the producer asks a follower, whose redirect says nothing about the leader's load.
	b.crowded = errors.Is(err, raftlog.ErrOverloaded) || (b.crowded && namesLeader(err))

	hopeful := q.mu.last == nil || namesLeader(q.mu.last) || namesLeader(err)
	if hopeful && b.flight.moved.After(q.mu.uploaded) {
		q.mu.uploaded = b.flight.moved
	}
}

// excuseUploadLocked keeps the calls from expiring after a failed upload. They have spent that time on the link, and have
// not waited for a leader. It does so only a few times, because followers keep naming a leader that refuses every batch,
// as one with a full disk does. The oldest batch has the count, or new batches would keep its calls waiting.
func (q *queue) excuseUploadLocked() {
	if len(q.mu.batches) == 0 || !q.mu.uploaded.After(q.mu.advanced) {
		return
	}
	if oldest := q.mu.batches[0]; oldest.excused < excusableUploads(oldest.crowded) {
		oldest.excused++
		q.mu.advanced = q.mu.uploaded
	}
}

// maxCrowdedUploads is about as many attempts as a producer on a fast link makes in the default CallTimeout.
const maxCrowdedUploads = 30

// excusableUploads returns how many failed uploads of a batch do not count as waiting. An overloaded leader takes other
// batches meanwhile, so the batch's turn is likely to come, and a slow link must not get fewer chances than a fast one.
func excusableUploads(crowded bool) int {
	if crowded {
		return maxCrowdedUploads
	}
	return netaddr.MaxWastedAttempts
}

func namesLeader(err error) bool {
	redirect, ok := errors.AsType[*raftlog.NotLeaderError](err)
	return ok && redirect.Node != 0
}

// followsOverload reports whether err only reflects the sequence gap that an overloaded leader left
// by refusing an earlier batch. The overload is then the better cause.
func followsOverload(last, err error, pipelined bool) bool {
	_, gap := errors.AsType[*record.OutOfOrderError](err)
	return gap && pipelined && errors.Is(last, raftlog.ErrOverloaded)
}

// expireFlightLocked expires pending batches, unless the outcome of any is in doubt.
func (q *queue) expireFlightLocked(out []completion, limit time.Time, err error) []completion {
	for _, b := range q.mu.batches {
		if b.unknown || b.inFlight {
			return out
		}
	}
	if len(q.mu.batches) == 0 || !q.mu.batches[0].since.Before(limit) {
		return out
	}

	first := q.mu.next
	if b := q.mu.batches[0]; b.numbered { // otherwise numbering already restarts at next
		first = b.first
	}
	for len(q.mu.batches) > 0 && (q.mu.batches[0].since.Before(limit) || q.mu.batches[0].abandoned != nil) {
		out = q.removeLocked(out, q.mu.batches[0], record.NoOffset, err)
	}

	// The remaining batches take over the sequence numbers of the expired ones.
	if q.mu.identity.id != 0 {
		q.renumberLocked(first)
	}
	return out
}

// at returns the queue's partition.
func (q *queue) at() record.TopicPartition {
	return record.TopicPartition{Topic: q.topic, Partition: q.Partition}
}

// annotate adds the partition to err, unless err is nil or already names it.
func (q *queue) annotate(err error) error {
	if err == nil {
		return nil
	}
	request.Account(q.p.env.Problems, q.topic, err)

	var noLeader *record.NoLeaderError
	var said *request.CallError
	if errors.As(err, &noLeader) || errors.As(err, &said) {
		return err
	}
	return request.Wrap(fmt.Sprintf("records for %v", q.at()), err)
}

// notTakenLocked returns the error of a call that was certainly not appended. end is the cause,
// or nil for a timeout.
func (q *queue) notTakenLocked(end error) error {
	last := q.mu.last
	switch {
	case last == nil:
		return raftlog.Retry(request.Wrap(fmt.Sprintf("the records for %v were not sent yet", q.at()), end))
	case end == nil:
		end = q.withDiskFullLocked(notSent(last))
	case q.diskFullLocked():
		end = raftlog.Retry(q.withDiskFullLocked(end))
	default:
		end = raftlog.Retry(request.WithReason(end, last))
	}

	if q.mu.awaitingID {
		return raftlog.Retry(request.Wrap(fmt.Sprintf("the records for %v are waiting for the producer's identity",
			q.at()), wire.WithoutOutcome(end)))
	}
	return raftlog.Retry(&record.NoLeaderError{TopicPartition: q.at(), Err: end})
}

// notSent turns an Unknown outcome into Retry, for a call that was not sent.
func notSent(err error) error {
	if raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown {
		return raftlog.Retry(wire.WithoutOutcome(err))
	}
	return err
}

// fail closes the queue and fails its calls.
func (q *queue) fail(err error) {
	q.mu.Lock()
	var out []completion
	if q.mu.ended == nil {
		out = q.endLocked(nil, err)
	}
	q.unlock(out)
}

func (q *queue) endLocked(out []completion, err error) []completion {
	err = q.annotate(err)
	q.mu.ended = err

	// A batch in flight may still be appended, so its outcome is unknown. The waiting calls were never sent.
	for _, b := range q.mu.batches {
		if b.inFlight {
			b.ticket.leave()
			b.flight.leave(false)
		}
		e := err
		if b.unknown = b.unknown || b.inFlight; !b.unknown {
			e = notSent(err)
		}
		q.p.buffer.release(b.size)
		out = b.end(out, record.NoOffset, e)
	}

	for _, c := range q.mu.calls {
		if c == nil {
			continue
		}
		c.state = callEnded
		q.p.buffer.release(c.size)
		out = append(out, completion{c, result{record.NoOffset, notSent(err)}})
	}

	q.mu.batches = nil
	q.mu.calls = nil
	q.mu.watches.endIdle()
	q.waiting.Store(0)
	q.dropLocked()
	return out
}

// dropLocked removes a closed queue, and remembers its producer ID and epoch, which the partition's
// next queue must not reuse.
func (q *queue) dropLocked() {
	p := q.p
	p.mu.Lock()
	defer p.mu.Unlock()
	q.over.Store(true)
	delete(p.mu.queues, queueKey{q.Address, q.queueKind})
	p.mu.callingBack[q] = true // Flush and Close must find it until unlock has passed on its last failures
	if spent := q.mu.identity; spent.id != 0 {
		spent.used = true
		p.mu.spent[q.Address] = spent
	}
}
