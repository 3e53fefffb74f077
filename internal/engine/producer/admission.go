package producer

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/overload"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// A blocking call counts in the limiter of each partition that it writes to. It also counts in the limiter of its
// producer, because even one call per partition can be too many for the link or the disks that they share. It waits
// only in the fullest limiter, since a second wait would leave its room in the first unused. A lone call for
// a partition that is not slow never waits in the producer's limiter, which one slow partition can fill.
//
// A call is admitted or shed as a whole. Asynchronous calls have an order, and pass no limiter.

// newLimiter returns a limiter, or nil if the producer's callers have asked not to wait for the cluster.
func (p *Producer) newLimiter(what string) *overload.Limiter {
	if p.cfg.Acks == record.AcksNone || p.cfg.FailWhenFull {
		return nil
	}
	return p.env.Overload.NewLimiter(p.lifetime, what)
}

// firstCalls is the number of blocking calls for which a producer counts as new.
const firstCalls = 32

// limiterOf returns the limiter of a partition.
//
// A producer that serves one request ends before it can learn anything about the load, so the host's new producers
// share their limiters. One that is older or holds a backlog has its own, because its calls may be slow for its own
// reasons.
func (p *Producer) limiterOf(q *queue) *overload.Limiter {
	if q.limiter == nil || p.admitted.Load() >= firstCalls || !p.ofHost.Load() || p.backlog.taken() > 0 {
		return q.limiter
	}

	return p.pool.limiters.Get(q.Address, func() *overload.Limiter {
		return p.env.Overload.NewLimiter(p.env.Life, overload.Name(q.topic, q.Partition))
	})
}

// An admission holds the tickets of a call. The zero value is that of a call that passes no limiter.
type admission struct {
	queue               *queue
	partition, producer overload.Ticket
	advanced            int64 // Producer.advanced when it was admitted
}

// admitTo waits until a call for q may begin.
func (p *Producer) admitTo(ctx context.Context, q *queue) (a admission, err error) {
	if ctx.Done() == nil { // its caller cannot give up
		return a, nil
	}

	_, timed := ctx.Deadline()
	partition := p.limiterOf(q)

	// Looking up the leader is too costly for every call of a healthy producer.
	troubled := p.limiter.Limiting(timed) || q.failedAt.Load() != nil

	switch {
	case troubled && q.leaderless(): // its calls must not take the room of other partitions
		a.partition, err = partition.AdmitUntil(ctx, p.lifetime.Done())
	case p.limiter.Usage(timed) >= partition.Usage(timed) && !p.limiter.Spares(ctx, partition):
		a.producer, err = p.limiter.AdmitInTurn(ctx, q.topic)
		a.partition = partition.Join(a.producer)
	default:
		p.limiter.NoteWaitIn(ctx, partition)
		a.partition, err = partition.AdmitUntil(ctx, p.lifetime.Done())
		a.producer = p.limiter.Join(a.partition)
	}

	if p.admitted.Load() < firstCalls {
		p.admitted.Add(1)
	}

	a.queue = q
	a.advanced = p.advanced.Load()
	return a, err
}

// finishAdmitted reports the result of a call to its limiters.
func (p *Producer) finishAdmitted(a *admission, err error) {
	if a.queue == nil {
		return
	}

	if _, conflict := errors.AsType[*record.ConflictError](err); conflict {
		err = nil // it has passed through the log like a success
	}
	if partial, ok := errors.AsType[*record.PartialError](err); ok {
		err = partial.Err // other callers may see it, and none of their records was appended
	}

	now := time.Now()
	a.partition.DoneAt(now, err)

	// An overloaded cluster still acknowledges batches. Without that, the fault may be of this partition alone.
	if err != nil && (p.advanced.Load() == a.advanced || a.queue.leaderless()) {
		a.producer.Discard()
	} else {
		a.producer.DoneAt(now, err)
	}
}

// runAdmitted runs a call for several partitions once it is admitted.
func (s *splitCall) runAdmitted(ctx context.Context, p *Producer) ([]record.Position, error) {
	// A call of several batches for one partition is late because of its size. A call for a partition without a
	// leader must still reach the other partitions.
	exempt := func(sh *share) bool { return len(sh.pieces) > 1 || sh.queue.leaderless() }
	if ctx.Done() == nil || slices.ContainsFunc(s.shares, exempt) {
		return s.run(ctx, p)
	}

	_, timed := ctx.Deadline()
	fullest := slices.MaxFunc(s.shares, func(a, b *share) int {
		return cmp.Compare(p.limiterOf(a.queue).Usage(timed), p.limiterOf(b.queue).Usage(timed))
	})
	a, err := p.admitTo(ctx, fullest.queue)
	if err != nil {
		return nil, request.Explain(ctx, err, "produce to %q", fullest.queue.topic)
	}

	// Each partition's limiter gets the result of its own records.
	for _, sh := range s.shares {
		if sh != fullest {
			sh.ticket = p.limiterOf(sh.queue).Join(a.partition)
		}
	}
	fullest.ticket = a.partition
	a.partition = overload.Ticket{}

	positions, err := s.run(ctx, p)
	p.finishAdmitted(&a, err)
	return positions, err
}

// noteResult tells the node's monitor how a blocking call has ended, whether or not it has passed a limiter.
func (q *queue) noteResult(ctx context.Context, c *call, err error) {
	env := q.p.env
	switch {
	case err == nil:
		env.Overload.NoteSuccess()
	case ctx.Err() != nil && errors.Is(err, ctx.Err()) && q.seemsAvailable():
		env.Overload.NoteAbandoned(overload.Name(q.topic, q.Partition), time.Since(c.since))
	}
}

// seemsAvailable reports whether nothing but load explains why the partition's calls are slow.
func (q *queue) seemsAvailable() bool {
	q.mu.Lock()
	last := q.mu.last
	q.mu.Unlock()
	if last != nil {
		return errors.Is(last, raftlog.ErrOverloaded)
	}

	leader := q.p.env.Router.Leader(q.Address, q.place)
	if leader.Local != nil {
		return true
	}

	// A producer that serves one request ends before an attempt times out, so only the metadata shows an outage.
	meta := q.p.env.Meta
	member, known := meta.Member(leader.Node)
	metadataLeader, _ := meta.Leader()
	return leader.Sure && known && !member.Liveness.Down() && metadataLeader != 0
}
