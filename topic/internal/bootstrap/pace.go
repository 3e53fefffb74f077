package bootstrap

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
)

// Pacer spreads bytes over time: what all fills of a node take together, in one
// direction. It never holds up the first one after a pause.
type Pacer struct {
	Clock clock.Clock
	Rate  int64 // bytes a second

	mu   sync.Mutex
	free time.Time // when what was taken so far will have been paid for
}

// PaceSlack is how far what is taken may be ahead of what is paid for.
const PaceSlack = 50 * time.Millisecond

// Take takes n bytes and waits until they are paid for.
func (b *Pacer) Take(ctx context.Context, n int) error {
	wait := b.Due(b.Clock.Now(), n)
	if wait <= PaceSlack {
		return ctx.Err()
	}
	return clock.Sleep(ctx, b.Clock, wait, nil)
}

// Due takes n bytes and returns how long it is until they are paid for.
func (b *Pacer) Due(now time.Time, n int) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.free.Before(now) {
		b.free = now
	}
	b.free = b.free.Add(time.Duration(float64(n) / float64(b.Rate) * float64(time.Second)))
	return b.free.Sub(now)
}
