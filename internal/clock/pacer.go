package clock

import (
	"context"
	"sync"
	"time"
)

// Pacer limits the combined byte rate of its callers. Idle time earns no credit.
// It is safe for concurrent use.
type Pacer struct {
	Rate int64 // bytes per second; must be positive

	mu   sync.Mutex
	free time.Time // when all bytes reserved so far fit within Rate
}

// PaceSlack is how far callers may run ahead of the rate before Take sleeps.
const PaceSlack = 50 * time.Millisecond

// Take reserves n bytes and waits until they fit within the rate, or until ctx ends.
func (p *Pacer) Take(ctx context.Context, n int) error {
	wait := p.Due(time.Now(), n)
	if wait <= PaceSlack {
		return ctx.Err()
	}
	return Sleep(ctx, wait, nil)
}

// Due reserves n bytes and returns the time from now until they fit within the rate.
func (p *Pacer) Due(now time.Time, n int) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.free.Before(now) {
		p.free = now
	}
	p.free = p.free.Add(time.Duration(float64(n) / float64(p.Rate) * float64(time.Second)))
	return p.free.Sub(now)
}
