package transport

import (
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/network/quiet"
)

// tick sends a ping if one is due, and checks the connection's timeouts. It is called every KeepAlive.
func (c *conn) tick(depth quiet.Depth) {
	// This comes before the counters are read. The ping that ends the peer's patience has then also ended its silence.
	cadence := c.nextCadence(depth)

	w := &c.watched
	// A reader that is not blocked in Read is running a handler or applying backpressure, so
	// the peer is not at fault.
	w.silent = stagnant(w.silent, &w.reads, &c.reads, c.reading.Load())
	// A stream's reader may apply backpressure indefinitely.
	w.stuck = stagnant(w.stuck, &w.writes, &c.writes, c.writing.Load() && c.lane != laneStream)
	w.idle = stagnant(w.idle, &w.used, &c.used, c.busy != nil && !c.busy())
	w.unsent = stagnant(w.unsent, &w.sent, &c.writes, true)

	// The latest write may have come just after the tick before the one that saw it.
	if w.unsent+1 >= c.ticks(cadence.pingAfter) {
		c.out.ping(cadence.payload)
	}

	if cadence.waking {
		// The peer gets PeerTimeout from the start of the late call, which was a tick ago. Unlike its regular pings, its
		// response also takes a round trip.
		w.patience = min(w.patience, max(w.silent-1, 0)+c.ticks(c.roundTrip))
	} else {
		w.patience = c.ticks(cadence.patience)
	}

	limit := c.ticks(c.t.cfg.PeerTimeout)
	switch {
	case w.silent >= limit+w.patience:
		c.close(errSilent)
	case w.stuck >= limit:
		c.close(errStuck)
	case w.idle >= c.ticks(c.idleTimeout()):
		c.close(errIdle)
	}
}

// ticks returns the number of whole ticks in d.
func (c *conn) ticks(d time.Duration) int { return int(d / c.t.cfg.KeepAlive) }

// stagnant returns the number of consecutive ticks in which counter has not changed, given the
// previous number (ticks) and the counter's previous value (seen). It returns 0 if counts is
// false.
func stagnant(ticks int, seen *uint64, counter *atomic.Uint64, counts bool) int {
	now := counter.Load()
	same := now == *seen
	*seen = now
	if same && counts {
		return ticks + 1
	}
	return 0
}
