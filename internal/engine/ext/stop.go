package ext

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

var errClosing = raftlog.Retry(record.ErrClosed)

// MinExcusedDelay is the least delay after a failure that does not count as an attempt. Such failures can go on for
// a whole decommission, and neither a growing delay nor a limit of attempts would slow them down.
const MinExcusedDelay = time.Second

// recallTimeout bounds the wait for leases, which cannot be returned to a partition that is offline.
const recallTimeout = 2 * time.Second

// A Stop is the time before Env.Life ends in which a node already refuses the host's calls, because it shuts
// down or leaves its cluster. Handlers then fail for no fault of their records. So no failure counts as an
// attempt, and queues lease nothing. The node also recalls the leases that it holds, which would otherwise
// expire like those of a crash.
//
// A Stop is safe for concurrent use.
type Stop struct {
	life    context.Context
	closing atomic.Bool
	leaving atomic.Bool
	resumed notify.Signal

	holders  atomic.Int64
	returned notify.Signal // holders has fallen to 0

	mu       sync.Mutex
	recalled context.Context // replaced by Stay
	recall   context.CancelFunc
	leaveAt  time.Time // when Leave stops waiting for holders
	closeAt  time.Time // when Recall does
}

// NewStop returns the Stop of a node whose Env.Life is life.
func NewStop(life context.Context) *Stop {
	s := &Stop{life: life}
	s.recalled, s.recall = context.WithCancel(life)
	return s
}

// Reason returns nil unless the node is stopping. The error matches ErrClosed or ErrDraining.
func (s *Stop) Reason() error {
	switch {
	case s.closing.Load():
		return errClosing
	case s.leaving.Load():
		return record.ErrDraining
	}
	return nil
}

// Resumed returns a channel that is closed when Reason may have become nil.
func (s *Stop) Resumed() <-chan struct{} { return s.resumed.Wait() }

// Recalled returns a context that ends when the leases must be returned, or with the node.
func (s *Stop) Recalled() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.recalled
}

// Begin must be called before a node that shuts down refuses its first call. It is final.
func (s *Stop) Begin() { s.closing.Store(true) }

// Recall follows Begin. It recalls the leases, and waits until they are returned or ctx ends, for at most recallTimeout.
// Several steps of a shutdown call it, and none waits beyond the limit of the first.
func (s *Stop) Recall(ctx context.Context) {
	s.mu.Lock()
	s.recall()
	ctx, cancel := context.WithDeadline(ctx, cmp.Or(s.closeAt, time.Now().Add(recallTimeout)))
	defer cancel()
	s.closeAt, _ = ctx.Deadline() // it has one now
	s.mu.Unlock()

	for returned := s.returned.Wait(); s.holders.Load() > 0; returned = s.returned.Wait() {
		select {
		case <-returned:
		case <-ctx.Done():
			return
		case <-s.life.Done():
			return
		}
	}
}

// Leave must be called before a node that is decommissioned refuses writes. It recalls the leases, and reports
// whether they are returned or have had recallTimeout for that. It then says so until Stay.
func (s *Stop) Leave() (done bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !s.leaving.Swap(true) {
		s.leaveAt = time.Now().Add(recallTimeout)
	}
	s.recall()

	if s.holders.Load() == 0 {
		s.leaveAt = time.Time{}
	}
	return !time.Now().Before(s.leaveAt)
}

// Stay reverses Leave.
func (s *Stop) Stay() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.leaving.Load() || s.closing.Load() {
		return
	}

	s.recalled, s.recall = context.WithCancel(s.life)
	s.leaving.Store(false)
	s.resumed.Broadcast()
}

// Holding reports whether the node may hold a lease.
func (s *Stop) Holding() bool { return s.holders.Load() > 0 }

// AddHolders changes the number of parties that may hold a lease. A party must be counted before it checks
// Reason and asks for a lease.
func (s *Stop) AddHolders(n int64) {
	if s.holders.Add(n) == 0 {
		s.returned.Broadcast()
	}
}
