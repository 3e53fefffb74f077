package metrics

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/raftlog"
)

// Leaderless measures the total time for which this node has known no metadata leader.
type Leaderless struct {
	mu    sync.Mutex
	spent time.Duration
	since time.Time // start of the current period without a leader, or zero
}

// Total returns the time so far. It may be called concurrently with Watch.
func (l *Leaderless) Total() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.since.IsZero() {
		return l.spent
	}
	return l.spent + time.Since(l.since)
}

func (l *Leaderless) note(none bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	now := time.Now()
	switch {
	case none && l.since.IsZero():
		l.since = now
	case !none && !l.since.IsZero():
		l.spent += now.Sub(l.since)
		l.since = time.Time{}
	}
}

// Watch measures until ctx ends.
func (l *Leaderless) Watch(ctx context.Context, leader func() (raftlog.NodeID, <-chan struct{})) error {
	for {
		node, changed := leader()
		l.note(node == 0)
		select {
		case <-changed:
		case <-ctx.Done():
			l.note(false)
			return ctx.Err()
		}
	}
}
