package transport

import "sync/atomic"

// tick sends a ping and checks the connection's timeouts. It is called every KeepAlive.
func (c *conn) tick() {
	c.out.ping(nil)

	w := &c.watched
	limit := int(c.t.cfg.PeerTimeout / c.t.cfg.KeepAlive)
	// A reader that is not blocked in Read is running a handler or applying backpressure, so
	// the peer is not at fault.
	w.silent = stagnant(w.silent, &w.reads, &c.reads, c.reading.Load())
	// A stream's reader may apply backpressure indefinitely.
	w.stuck = stagnant(w.stuck, &w.writes, &c.writes, c.writing.Load() && c.lane != laneStream)
	w.idle = stagnant(w.idle, &w.used, &c.used, c.busy != nil && !c.busy())

	switch {
	case w.silent >= limit:
		c.close(errSilent)
	case w.stuck >= limit:
		c.close(errStuck)
	case w.idle >= int(c.t.cfg.IdleTimeout/c.t.cfg.KeepAlive):
		c.close(errIdle)
	}
}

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
