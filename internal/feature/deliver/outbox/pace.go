package outbox

import (
	"sync"
	"time"
)

const (
	// After a small request the next one waits a multiple of its duration, so batches
	// grow with the load.
	lingerFactor = 8
	// That wait saves little on a node that delivers few records, so it is limited to lingerPerRate
	// for each record per second, between minLinger and maxLinger.
	lingerPerRate = 10 * time.Microsecond
	minLinger     = 2 * time.Millisecond
	maxLinger     = 50 * time.Millisecond
	// rateWindow is the least time over which that rate is measured.
	rateWindow = 100 * time.Millisecond
)

// A pace decides how long a node's dispatchers wait between small requests. The zero value is ready
// to use, and it is safe for concurrent use.
type pace struct {
	mu        sync.Mutex
	since     time.Time
	delivered uint64 // records, at since
	limit     time.Duration
}

// linger returns the wait after a request that ran from began to now, given all records delivered.
func (p *pace) linger(began, now time.Time, delivered uint64) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if delivered >= p.delivered {
		elapsed := now.Sub(p.since)
		rate := float64(delivered-p.delivered) / max(elapsed, rateWindow).Seconds()
		limit := min(max(time.Duration(rate)*lingerPerRate, minLinger), maxLinger)
		p.limit = max(p.limit, limit) // a burst counts before its window has ended
		if elapsed >= rateWindow {
			p.since = now
			p.delivered = delivered
			p.limit = limit
		}
	}
	return min(lingerFactor*now.Sub(began), p.limit)
}
