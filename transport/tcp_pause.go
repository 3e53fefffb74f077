package transport

import (
	"sync"
	"time"
)

// TCP delivers nothing that follows a lost packet until that packet has passed the link's queue again, and it may be
// lost there again. On a thin link with a deep queue, a frame therefore pauses for seconds although the link stays full.
// To close the connection or repeat the call would put a second copy behind the first. So a connection whose latest
// receipt met such a queue counts a pause of a few times that depth as progress, for as long as the queue stays deep.
// Other connections time out as usual.

const (
	// A pause may last for pauseDepths times the depth of the queue, and at most for maxPause.
	pauseDepths = 3
	maxPause    = 10 * time.Second
	// pauseReportEvery is how often a pause is reported as progress. It is below the timeouts that progress restarts.
	pauseReportEvery = 500 * time.Millisecond
	// thinRate is 2 Mbit/s, in bytes per second. The queue of a faster link is too short for a pause to matter.
	thinRate = 250_000
)

// A slowSpell is a series of receipts on one connection, in either direction. It does no I/O.
type slowSpell struct {
	began, last time.Time     // of its first and its latest receipt
	depth       time.Duration // of the link's queue, as it seemed at the latest slow receipt
	rate        int           // of the latest receipt, in bytes per second
	call        uint64        // that the frame of that receipt answers, or 0
}

// add accounts for a receipt. The queue may be as deep as the time since waiting, or since the first receipt if that is zero.
func (s *slowSpell) add(call uint64, rate int, waiting, now time.Time) {
	if now.Sub(s.last) > maxPause {
		*s = slowSpell{began: now}
	}

	s.last = now
	s.rate = rate
	s.call = call

	if waiting.IsZero() {
		waiting = s.began
	}

	// Only the latest depth counts, because a link that has stalled seems deep for a moment. A fast receipt shows nothing,
	// since the bytes behind a lost packet arrive at once.
	if rate < thinRate {
		s.depth = now.Sub(waiting)
	}
}

// patience returns for how long after the latest receipt a pause counts as progress.
func (s *slowSpell) patience() time.Duration {
	if s.depth < sharedQueueAfter {
		return 0
	}
	return min(pauseDepths*s.depth, maxPause)
}

// pauses is what a connection knows about the pauses to expect. The zero value is ready to use.
type pauses struct {
	mu    sync.Mutex
	spell slowSpell
	timer *time.Timer // runs bridgePause; nil until the connection has seen a deep queue
}

// expectPause accounts for a receipt, and prepares for the next one to be late.
func (c *conn) expectPause(call uint64, rate int) {
	waiting := c.waitingSince()

	p := &c.pauses
	p.mu.Lock()
	defer p.mu.Unlock()

	p.spell.add(call, rate, waiting, time.Now())
	switch {
	case p.spell.patience() == 0:
	case p.timer == nil:
		p.timer = time.AfterFunc(pauseReportEvery, c.bridgePause)
	default:
		p.timer.Reset(pauseReportEvery)
	}
}

// bridgePause repeats the latest receipt, until the pause is over or has lasted too long.
func (c *conn) bridgePause() {
	p := &c.pauses
	p.mu.Lock()
	spell := p.spell
	p.mu.Unlock()

	// The response to a later call shows that the frame has ended, and that nothing is held up.
	ended := c.link != nil && c.link.latestAnswered().After(spell.last)
	if ended || c.closed() || time.Since(spell.last) > spell.patience() {
		return
	}
	p.timer.Reset(pauseReportEvery)

	// The link stays full during a pause. If other peers answer promptly, it is this peer that has gone silent.
	if waiting := c.waitingSince(); !waiting.IsZero() && time.Since(waiting) < sharedQueueAfter {
		return
	}
	c.reads.Add(1) // the peer's pings wait for the lost packet too
	c.reportProgress(spell.call, spell.rate)
}

// waitingSince is link.waitingSince for a connection that makes calls, and zero for any other. Only the first kind has
// callers whose failover the patience could delay, so only it needs that proof of a deep queue.
func (c *conn) waitingSince() time.Time {
	if c.link == nil || c.lane != laneCalls {
		return time.Time{}
	}
	return c.link.waitingSince()
}

// waitingSince returns since when the link's calls have waited while no peer has answered a later call. A node probes
// its peers every second, so only a queue that all connections share makes that much longer.
func (l *link) waitingSince() time.Time {
	since := time.Now()
	calls, _ := l.pending()
	for _, c := range calls {
		if c.began.Before(since) {
			since = c.began
		}
	}

	if answered := l.t.latestAnswered(); answered.After(since) {
		return answered
	}
	return since
}

// latestAnswered returns when the latest call began that any peer has answered.
func (t *TCP) latestAnswered() (latest time.Time) {
	for _, l := range t.allLinks() {
		if answered := l.latestAnswered(); answered.After(latest) {
			latest = answered
		}
	}
	return latest
}

// latestAnswered returns when the latest call began that has a response.
func (l *link) latestAnswered() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.answered
}
