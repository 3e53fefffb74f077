//go:build integration

package programs

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// In a burst, which lasts for burstTime, clients think burstSpeedup times less.
const (
	burstTime    = 60 * time.Millisecond
	burstSpeedup = 200
)

// bursts make all clients busy around a fault, which would otherwise find most nodes idle.
type bursts struct {
	begun notify.Signal

	mu    sync.Mutex
	until time.Time
}

func (b *bursts) begin() {
	b.mu.Lock()
	b.until = time.Now().Add(burstTime)
	b.mu.Unlock()
	b.begun.Broadcast()
}

// think waits for d, or far less if there is a burst, and reports whether ctx is still alive.
func (b *bursts) think(ctx context.Context, d time.Duration) bool {
	b.mu.Lock()
	begun, bursting := b.begun.Wait(), time.Now().Before(b.until)
	b.mu.Unlock()
	if !bursting {
		select {
		case <-time.After(d):
			return ctx.Err() == nil
		case <-ctx.Done():
		case <-begun:
		}
	}
	return testcluster.SleepIn(ctx, d/burstSpeedup+time.Millisecond)
}

// beginBurst returns in the middle of a burst.
func (p *program) beginBurst() {
	p.bursts.begin()
	p.c.Sleep(burstTime / 2)
}
