package raftlog

import (
	"context"
	"sync"
	"sync/atomic"
)

// ReadIndex waits until every entry acknowledged on any node before the call is applied
// locally, and returns an index that covers them. A leader confirms its leadership with a
// quorum. Other replicas contact the leader, which does the same unless the two are a quorum.
// Concurrent calls share that exchange. The error matches ErrRetry if no leader responds within a
// few election timeouts, or ctx.Err() if ctx ends first.
func (g *Group) ReadIndex(ctx context.Context) (Index, error) { return g.ReadIndexUntil(ctx, nil) }

// ReadIndexUntil is like ReadIndex, but also gives up when stop, which may be nil, is closed. The
// error then matches ErrRetry and context.DeadlineExceeded. Many callers can share one stop
// channel, which costs far less than a context with a timeout for each.
func (g *Group) ReadIndexUntil(ctx context.Context, stop <-chan struct{}) (Index, error) {
	r := g.reads.join(g)
	defer r.leave()

	select {
	case <-r.done:
		return r.index, r.err
	case <-stop:
		return 0, Retry(context.DeadlineExceeded)
	case <-ctx.Done():
		return 0, UnknownCause(ctx)
	}
}

// A read is one request for a read index, on behalf of the calls of ReadIndex that joined it.
type read struct {
	group   *Group
	index   Index
	err     error
	done    chan struct{} // closed when index or err is set
	callers atomic.Int64  // that have not returned; rises only until the read begins
}

func (r *read) end(index Index, err error) {
	r.index = index
	r.err = err
	close(r.done)
}

// abandoned reports whether all callers of a read that has begun have returned.
func (r *read) abandoned() bool { return r.callers.Load() == 0 }

// leave notes that a caller returns.
func (r *read) leave() {
	if r.callers.Add(-1) == 0 {
		r.group.reads.pass(r)
	}
}

// sharedReads collects a group's calls of ReadIndex into reads.
//
// A call joins only a read that the loop has not yet begun. The index of one that has begun may
// lack a write that was acknowledged before the call.
//
// The next read begins once the callers of the previous one have returned, because many call again
// at once. Otherwise they would split into two sets that take turns, and each call would wait for
// two rounds. It does not wait for the state machine, or beyond the next tick.
//
// The lock comes before the mailbox's.
type sharedReads struct {
	mu     sync.Mutex
	next   *read // has not begun; or nil
	posted bool  // next is in the mailbox
	ahead  *read // has begun, and delays next; or nil
}

// join adds a caller to the next read.
func (s *sharedReads) join(g *Group) *read {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.next == nil {
		s.next = &read{group: g, done: make(chan struct{})}
	}
	r := s.next
	r.callers.Add(1)
	s.postLocked()
	return r
}

func (s *sharedReads) postLocked() {
	r := s.next
	if r == nil || s.posted || s.ahead != nil {
		return
	}

	s.posted = true
	if g := r.group; !g.host.mailbox.post(func(in *inbox) { in.of(g).reads = append(in.of(g).reads, r) }) {
		r.end(0, Retry(ErrClosed)) // also for all later callers
	}
}

// begin closes the next read to new callers. The loop calls it before it passes the read to raft.
func (s *sharedReads) begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.next.abandoned() {
		s.ahead = s.next
	}
	s.next = nil
	s.posted = false
}

// pass lets the next read begin if it waits for r or, if r is nil, for any read.
func (s *sharedReads) pass(r *read) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r == nil || r == s.ahead {
		s.ahead = nil
		s.postLocked()
	}
}
