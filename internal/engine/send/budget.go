package send

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
)

// A budget bounds the bytes in flight to one topic.
type budget struct {
	limit   int64
	bytes   *semaphore.Weighted
	streams int // guarded by Sender.mu

	mu     sync.Mutex
	warned time.Time
}

func (s *Sender) open(topic string) *budget {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.budgets[topic]
	if b == nil {
		b = &budget{limit: int64(s.limit), bytes: semaphore.NewWeighted(int64(s.limit))}
		s.budgets[topic] = b
	}
	b.streams++
	return b
}

func (s *Sender) close(topic string, b *budget) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b.streams--
	if b.streams == 0 {
		delete(s.budgets, topic)
	}
}

// warningDue reports whether a stream may log that the topic is unavailable.
func (b *budget) warningDue(now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	due := b.warned.IsZero() || now.Sub(b.warned) >= warnEvery
	if due {
		b.warned = now
	}
	return due
}

// reserve takes bytes from the node's budget, unless that is used up.
func (s *Sender) reserve(bytes int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	ok := s.inFlight < nodeBudgets*int64(s.limit)
	if ok {
		s.inFlight += int64(bytes)
	}
	return ok
}

func (s *Sender) unreserve(bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inFlight -= int64(bytes)
}

// A grant is the part of a topic's limit of bytes in flight that one request holds.
type grant struct {
	budget *budget
	held   atomic.Int64
}

// resize changes the grant to the given bytes if that needs no wait.
func (g *grant) resize(bytes int) bool {
	want := min(int64(bytes), g.budget.limit)
	more := want - g.held.Load()
	if more > 0 && !g.budget.bytes.TryAcquire(more) {
		return false
	}
	g.held.Store(want)
	if more < 0 {
		g.budget.bytes.Release(-more)
	}
	return true
}

// acquire releases the grant and waits for a new one.
func (g *grant) acquire(ctx context.Context, bytes int) error {
	g.release()
	want := min(int64(bytes), g.budget.limit)
	err := g.budget.bytes.Acquire(ctx, want)
	if err == nil {
		g.held.Store(want)
	}
	return err
}

// release empties the grant. Calls of it may be concurrent.
func (g *grant) release() {
	if n := g.held.Swap(0); n > 0 {
		g.budget.bytes.Release(n)
	}
}

// A Quota divides a backlog of undelivered records among destination topics, so that an
// unavailable one leaves space for the others.
type Quota struct {
	// Limit is the size of the backlog in bytes.
	Limit int64
	// Share is the fraction, below 1, that a topic may take of what the others leave.
	Share float64
}

// Usage is the size in bytes of a backlog, and of its parts for a topic and a partition.
type Usage struct{ Total, Topic, Partition int64 }

// Admits reports whether a batch for a partition may join the backlog. atRisk is how many of its
// bytes count as if they will not be delivered. A topic that is past its share can still get
// batches for partitions with hardly any backlog, so that its available partitions keep working.
// Admits does not enforce Limit itself.
func (q Quota) Admits(u Usage, atRisk int64) bool {
	share := q.Share
	if u.Partition+atRisk <= q.Limit/1024 {
		share = (1 + share) / 2
	}
	return u.Topic == 0 || float64(u.Topic) < share*float64(q.Limit-(u.Total-u.Topic))
}
