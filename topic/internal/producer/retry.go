package producer

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
	"github.com/stelelog/stele/topic/record"
)

// maxRenewed is how often a batch gets a new identity before its calls fail.
const maxRenewed = 3

// failedLocked decides what to do about a batch that was not acknowledged.
func (l *queue) failedLocked(out []ending, b *pendingBatch, err error) []ending {
	outcome := raftlog.OutcomeOf(err)
	var fenced *record.FencedError
	switch {
	case errors.Is(err, record.ErrTopicIncarnationMismatch), errors.Is(err, record.ErrSealed), errors.Is(err, record.ErrRetired), errors.Is(err, record.ErrTopicDeleted):
		if !errors.Is(err, record.ErrTopicIncarnationMismatch) && !errors.Is(err, record.ErrTopicDeleted) {
			err = fmt.Errorf("%w (%w)", record.ErrTopicDeleted, err)
		}
		l.p.doubt(l)
		return l.endLocked(out, err)
	case errors.As(err, &fenced):
		l.p.refuseCalls(err) // before anybody is told, who might write elsewhere next
		return l.endLocked(out, err)
	case l.p.cfg.Anonymous:
		if outcome != raftlog.OutcomeRetry {
			return l.removeLocked(out, b, record.NoOffset, err)
		}
		l.mu.recovering = true
		return out
	case l.hopelessLocked(b, err):
		l.mu.recovering, l.mu.renew = true, true
		if b.renewed++; b.renewed > maxRenewed || outcome == raftlog.OutcomeUnknown {
			return l.removeLocked(out, b, record.NoOffset, err)
		}
		return out
	case outcome == raftlog.OutcomeRefused: // and leaves a gap
		l.mu.recovering, l.mu.renew = true, true
		return l.removeLocked(out, b, record.NoOffset, err)
	}
	b.unknown = b.unknown || outcome == raftlog.OutcomeUnknown
	l.mu.recovering = true
	return out
}

// hopelessLocked reports whether no repetition with the same numbers would ever
// be appended.
func (l *queue) hopelessLocked(b *pendingBatch, err error) bool {
	if errors.Is(err, record.ErrUnknownProducer) {
		return true
	}
	var order *record.OutOfOrderError
	if !errors.As(err, &order) {
		return false
	}
	// A gap closes when those before are appended, unless there are none.
	return order.First < order.Next || l.mu.flight[0] == b && !b.behind
}

// recoverLocked begins to send again what failed, once all is answered.
func (l *queue) recoverLocked() {
	l.mu.recovering = true
	now := l.p.env.Clock.Now()
	l.trouble.Store(&now)
	if l.mu.out > 0 || l.mu.running {
		return
	}
	l.mu.running = l.p.spawn(l.recover)
}

// recover waits and sends again, until something is on its way or there is
// nothing left to send.
func (l *queue) recover() {
	for {
		l.mu.Lock()
		pause, tried := l.pauseLocked(), l.mu.to
		l.mu.Unlock()
		l.rest(pause, tried)
		l.mu.Lock()
		if l.mu.ended != nil || l.p.life.Err() != nil {
			l.mu.running = false
			l.mu.Unlock()
			return
		}
		out := l.settleLocked(nil)
		l.mu.recovering = false
		out = l.pumpLocked(out)
		done := !l.mu.recovering || l.mu.out > 0
		if done {
			l.mu.running = false
		}
		l.unlock(out)
		if done {
			return
		}
	}
}

// quickRetries is how often a lane without a local replica retries after a
// millisecond. Only its own attempts tell it when a leader transfer is over.
const quickRetries = 4

// pauseLocked returns the delay before the next attempt.
func (l *queue) pauseLocked() time.Duration {
	l.mu.failures++
	if l.mu.failures <= quickRetries && raftlog.OutcomeOf(l.mu.last) == raftlog.OutcomeRetry && l.p.env.Router.Informed(l.Address) == nil {
		return time.Millisecond
	}
	return l.mu.pause.Next()
}

// rest waits for d, or until the local replica's leader differs from the one tried.
func (l *queue) rest(d time.Duration, tried Target) {
	var changed <-chan struct{}
	if r := l.p.env.Router.Replica(l.Address); r != nil {
		changed = r.Changed.Wait()
		if l.p.env.Router.Informed(l.Address) != nil && l.p.env.Router.Leader(l.Address, l.place) != tried {
			return
		}
	}
	_ = clock.Sleep(l.p.life, l.p.env.Clock, d, changed)
}

// settleLocked does what can be done only while nothing is on its way: it ends
// what has waited too long, and numbers flight anew where that is needed.
func (l *queue) settleLocked(out []ending) []ending {
	if l.mu.renew {
		for i := 0; i < len(l.mu.flight); {
			if b := l.mu.flight[i]; b.unknown || b.abandoned != nil {
				out = l.removeLocked(out, b, record.NoOffset, cmp.Or(b.abandoned, l.mu.last))
			} else {
				i++
			}
		}
		l.renumberLocked(0)
		l.mu.renew = false
		l.mu.identity.used = true
	}
	return l.expireLocked(l.dropWithdrawnLocked(out))
}

// renumberLocked has all of flight numbered anew when it is sent.
func (l *queue) renumberLocked(next record.Sequence) {
	l.mu.next = next
	for _, b := range l.mu.flight {
		b.numbered = false
	}
}

// expireLocked ends calls that have waited for a leader for CallTimeout and
// certainly were not appended.
func (l *queue) expireLocked(out []ending) []ending {
	if l.mu.last == nil {
		return out
	}
	limit := l.p.env.Clock.Now().Add(-l.p.env.CallTimeout)
	if l.advancedSinceLocked(limit) {
		return out
	}
	err := l.notTakenLocked(nil)
	out = l.expireFlightLocked(out, limit, err)
	for _, c := range l.mu.queue {
		switch {
		case c == nil || c.isMark():
			continue
		case !c.since.Before(limit):
			return out
		case c.async && len(l.mu.flight) > 0:
			continue // it is not to hear of its end before those
		}
		c.state = callEnded
		out = append(out, ending{c, ended{record.NoOffset, err}})
		out = append(out, l.leaveLocked(c)...)
	}
	return out
}

// advancedSinceLocked reports whether the lane's records are merely queued behind
// others. An overloaded leader may be busy with any of the producer's partitions.
func (l *queue) advancedSinceLocked(t time.Time) bool {
	return l.mu.advanced.After(t) || errors.Is(l.mu.last, raftlog.ErrOverloaded) && l.p.advanced.Load() > t.UnixNano()
}

// followsOverload reports whether err only reflects the gap that an overloaded
// leader left by refusing an earlier batch. The overload is then the better cause.
func followsOverload(last, err error, pipelined bool) bool {
	_, gap := errors.AsType[*record.OutOfOrderError](err)
	return gap && pipelined && errors.Is(last, raftlog.ErrOverloaded)
}

// expireFlightLocked is for what was numbered; a batch whose outcome is in doubt
// holds up those behind it.
func (l *queue) expireFlightLocked(out []ending, limit time.Time, err error) []ending {
	for _, b := range l.mu.flight {
		if b.unknown || b.flying {
			return out
		}
	}
	if len(l.mu.flight) == 0 || !l.mu.flight[0].since.Before(limit) {
		return out
	}
	first := l.mu.next
	if b := l.mu.flight[0]; b.numbered { // else all of flight begins at next
		first = b.first
	}
	for len(l.mu.flight) > 0 && (l.mu.flight[0].since.Before(limit) || l.mu.flight[0].abandoned != nil) {
		out = l.removeLocked(out, l.mu.flight[0], record.NoOffset, err)
	}
	if l.mu.identity.id != 0 {
		l.renumberLocked(first)
	}
	return out
}

// at names the partition.
func (l *queue) at() record.TopicPartition { return record.TopicPartition{l.topic, l.Partition} }

// about says of an error which records it is about, once; nil stays nil.
func (l *queue) about(err error) error {
	if err == nil {
		return nil
	}
	var noLeader *record.NoLeaderError
	var said *request.CallError
	if errors.As(err, &noLeader) || errors.As(err, &said) {
		return err
	}
	return request.Wrap(fmt.Sprintf("records for %v", l.at()), err)
}

// notTakenLocked is the error of a call whose records were not sent, or were
// certainly not appended: end is why it ended, nil if it had waited for too
// long.
func (l *queue) notTakenLocked(end error) error {
	last := l.mu.last
	switch {
	case last == nil:
		return raftlog.Retry(request.Wrap(fmt.Sprintf("the records for %v were not sent yet", l.at()), end))
	case end == nil:
		end = l.withDiskFullLocked(notSent(last))
	case l.diskFullLocked():
		end = raftlog.Retry(l.withDiskFullLocked(end))
	default:
		end = raftlog.Retry(request.WithReason(end, last))
	}
	if l.mu.asking {
		return raftlog.Retry(request.Wrap(fmt.Sprintf("the records for %v wait for the producer's identity", l.at()), wire.WithoutOutcome(end)))
	}
	return raftlog.Retry(&record.NoLeaderError{l.at(), end})
}

// notSent gives the error that ended a lane to a call that was not sent.
func notSent(err error) error {
	if raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown {
		return raftlog.Retry(wire.WithoutOutcome(err))
	}
	return err
}

// fail ends the lane and everything that waits in it.
func (l *queue) fail(err error) {
	l.mu.Lock()
	var out []ending
	if l.mu.ended == nil {
		out = l.endLocked(nil, err)
	}
	l.unlock(out)
}

func (l *queue) endLocked(out []ending, err error) []ending {
	err = l.about(err)
	l.mu.ended = err
	for _, b := range l.mu.flight {
		if b.flying {
			b.ticket.leave()
		}
		e := err
		if b.unknown = b.unknown || b.flying; !b.unknown {
			e = notSent(err)
		}
		l.p.room.give(b.size)
		out = b.end(out, record.NoOffset, e)
	}
	for _, c := range l.mu.queue {
		if c == nil {
			continue
		}
		c.state = callEnded
		l.p.room.give(c.size)
		out = append(out, ending{c, ended{record.NoOffset, notSent(err)}})
	}
	l.mu.flight, l.mu.queue = nil, nil
	l.mu.watches.endIdle()
	l.waiting.Store(0)
	l.dropLocked()
	return out
}

// dropLocked forgets a lane that has ended, but not who numbered its batches:
// see Producer.lane.
func (l *queue) dropLocked() {
	p := l.p
	p.mu.Lock()
	defer p.mu.Unlock()
	l.over.Store(true)
	delete(p.mu.lanes, l.Address)
	if spent := l.mu.identity; spent.id != 0 {
		spent.used = true
		p.mu.spent[l.Address] = spent
	}
}
