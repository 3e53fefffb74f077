package topic

import (
	"cmp"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
)

// recoverLocked begins to send again what failed, once all is answered.
func (l *lane) recoverLocked() {
	l.mu.recovering = true
	now := l.p.m.cfg.Clock.Now()
	l.trouble.Store(&now)
	if l.mu.out > 0 || l.mu.running {
		return
	}
	l.mu.running = l.p.spawn(l.recover)
}

// recover waits and sends again, until something is on its way or there is
// nothing left to send.
func (l *lane) recover() {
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
func (l *lane) pauseLocked() time.Duration {
	l.mu.failures++
	if l.mu.failures <= quickRetries && raftlog.OutcomeOf(l.mu.last) == raftlog.OutcomeRetry && l.p.m.informed(l.address) == nil {
		return time.Millisecond
	}
	return l.mu.pause.Next()
}

// rest waits for d, or until the local replica's leader differs from the one tried.
func (l *lane) rest(d time.Duration, tried target) {
	var changed <-chan struct{}
	if r := l.p.m.replica(l.address); r != nil {
		changed = r.Changed.Wait()
		if l.p.m.informed(l.address) != nil && l.p.m.leaderOf(l.address, l.place) != tried {
			return
		}
	}
	_ = clock.Sleep(l.p.life, l.p.m.cfg.Clock, d, changed)
}

// settleLocked does what can be done only while nothing is on its way: it ends
// what has waited too long, and numbers flight anew where that is needed.
func (l *lane) settleLocked(out []ending) []ending {
	if l.mu.renew {
		for i := 0; i < len(l.mu.flight); {
			if b := l.mu.flight[i]; b.unknown || b.abandoned != nil {
				out = l.removeLocked(out, b, NoOffset, cmp.Or(b.abandoned, l.mu.last))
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
func (l *lane) renumberLocked(next Sequence) {
	l.mu.next = next
	for _, b := range l.mu.flight {
		b.numbered = false
	}
}

// expireLocked ends calls that have waited for a leader for CallTimeout and
// certainly were not appended.
func (l *lane) expireLocked(out []ending) []ending {
	if l.mu.last == nil {
		return out
	}
	limit := l.p.m.cfg.Clock.Now().Add(-l.p.m.cfg.CallTimeout)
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
		out = append(out, ending{c, ended{NoOffset, err}})
		out = append(out, l.leaveLocked(c)...)
	}
	return out
}

// advancedSinceLocked reports whether the lane's records are merely queued behind
// others. An overloaded leader may be busy with any of the producer's partitions.
func (l *lane) advancedSinceLocked(t time.Time) bool {
	return l.mu.advanced.After(t) || errors.Is(l.mu.last, raftlog.ErrOverloaded) && l.p.advanced.Load() > t.UnixNano()
}

// followsOverload reports whether err only reflects the gap that an overloaded
// leader left by refusing an earlier batch. The overload is then the better cause.
func followsOverload(last, err error, pipelined bool) bool {
	_, gap := errors.AsType[*OutOfOrderError](err)
	return gap && pipelined && errors.Is(last, raftlog.ErrOverloaded)
}

// expireFlightLocked is for what was numbered; a batch whose outcome is in doubt
// holds up those behind it.
func (l *lane) expireFlightLocked(out []ending, limit time.Time, err error) []ending {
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
		out = l.removeLocked(out, l.mu.flight[0], NoOffset, err)
	}
	if l.mu.identity.id != 0 {
		l.renumberLocked(first)
	}
	return out
}
