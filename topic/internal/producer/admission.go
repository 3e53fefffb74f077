package producer

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/stelelog/stele/topic/internal/overload"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/record"
)

// Under overload, a blocking call waits in the limiter of its partition. A call for several partitions is
// admitted or shed as a whole. Asynchronous calls have an order, and pass no limiter.

// newLimiter returns a limiter, or nil if the producer's callers have asked not to wait for the cluster.
func (p *Producer) newLimiter(what string) *overload.Limiter {
	if p.cfg.Acks == record.AcksNone || p.cfg.FailWhenFull {
		return nil
	}
	return p.env.Overload.NewLimiter(p.lifetime, what)
}

// served returns the result of a call for its limiter. A conflict has passed through the log like a success.
func served(err error) error {
	if _, conflict := errors.AsType[*record.ConflictError](err); conflict {
		return nil
	}
	return err
}

// runAdmitted runs a call for several partitions once the fullest of their limiters admits it.
func (s *splitCall) runAdmitted(ctx context.Context, p *Producer) ([]record.Position, error) {
	// A call of several batches for one partition is late because of its size. A call for a partition without a
	// leader must still reach the other partitions.
	exempt := func(sh *share) bool { return len(sh.pieces) > 1 || sh.queue.leaderless() }
	if _, timed := ctx.Deadline(); !timed || slices.ContainsFunc(s.shares, exempt) {
		return s.run(ctx, p)
	}

	fullest := slices.MaxFunc(s.shares, func(a, b *share) int {
		return cmp.Compare(a.queue.limiter.Usage(), b.queue.limiter.Usage())
	})
	ticket, err := fullest.queue.limiter.Admit(ctx)
	if err != nil {
		return nil, request.Explain(ctx, err, "produce to %q", fullest.queue.topic)
	}

	// Waiting in a second limiter would leave the room in the first unused.
	for _, sh := range s.shares {
		if sh == fullest {
			sh.ticket = ticket
		} else {
			sh.ticket = sh.queue.limiter.Join(ticket)
		}
	}
	return s.run(ctx, p)
}
