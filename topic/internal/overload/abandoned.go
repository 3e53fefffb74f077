package overload

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
)

// No Limiter protects a call without a deadline, or the call of a producer that was created for one request. Under
// overload such calls are not shed, but abandoned: their callers give up. The Monitor lists that too.

const (
	// countFor is the time after which the counts of abandoned and successful calls start again.
	countFor = 5 * time.Second
	// Some callers give up on any service. Overload takes at least fewestAbandoned calls, and at least one for
	// every successesPerAbandoned successful calls.
	fewestAbandoned       = 10
	successesPerAbandoned = 4
)

// callCounts counts a node's calls for countFor after a call was abandoned.
type callCounts struct {
	began     time.Time // guarded by Monitor.mu
	abandoned uint64    // likewise
	succeeded atomic.Uint64
}

// NoteSuccess counts a blocking call that has succeeded.
func (m *Monitor) NoteSuccess() { m.counts.succeeded.Add(1) }

// NoteAbandoned counts a blocking call whose context ended while it waited for what. The caller must have
// a sign that what is available, because an outage needs other advice.
func (m *Monitor) NoteAbandoned(what string, waited time.Duration) {
	if waited < onset {
		return
	}
	now := clock.System().Now()

	m.mu.Lock()
	defer m.mu.Unlock()

	c := &m.counts
	c.abandoned++
	if now.Sub(c.began) < countFor {
		return
	}

	succeeded := c.succeeded.Swap(0)
	if c.abandoned >= fewestAbandoned && c.abandoned*successesPerAbandoned >= succeeded {
		m.failLocked(now, what+" is overloaded, and callers give up on calls that may still take effect; "+
			"give each call a deadline and share one producer, so that the excess calls are shed instead")
	}
	c.began = now
	c.abandoned = 0
}

// NoteAvailable reports a sign that the queue behind l works, such as a write that finished after its caller gave up.
// When no call succeeds, only this tells overload from an outage.
func (l *Limiter) NoteAvailable() {
	if l != nil {
		l.available.Store(clock.System().Now().UnixNano())
	}
}

// noteUnlimited counts the result of a call without a deadline.
func (l *Limiter) noteUnlimited(began, now time.Time, err error) {
	switch {
	case err == nil:
		l.NoteAvailable()
		l.monitor.NoteSuccess()
	case errors.Is(err, context.Canceled) && l.available.Load() > now.Add(-lapse).UnixNano():
		l.monitor.NoteAbandoned(l.what, now.Sub(began))
	}
}
