package overload

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// Under overload, some calls are not shed, but abandoned: their callers give up. That happens to calls that pass no
// Limiter, and to all calls if even one at a time is too slow. The Monitor lists that too.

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
	now := time.Now()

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
			"allow them more time, make them smaller, or reduce other writes such as imports")
	}
	c.began = now
	c.abandoned = 0
}

// noteUnserved counts a call that has left a Limiter in which no call succeeded meanwhile. It lists nothing by
// itself, because only the admitted calls can tell overload from an outage.
func (m *Monitor) noteUnserved() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.counts.abandoned++
}

// NoteAvailable reports a sign that the queue behind l works, such as a write that finished after its caller gave up.
// When no call succeeds, only this tells overload from an outage.
func (l *Limiter) NoteAvailable() {
	if l != nil {
		l.available.Store(time.Now().UnixNano())
	}
}

// noteResult counts an admitted call, unless it goes through a producer, which counts its calls itself and never
// calls NoteAvailable.
func (l *Limiter) noteResult(now time.Time, waited time.Duration, err error) {
	switch {
	case l.available.Load() <= now.Add(-lapse).UnixNano():
	case err == nil:
		l.monitor.NoteSuccess()
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		l.monitor.NoteAbandoned(l.what, waited)
	}
}
