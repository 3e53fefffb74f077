package producer

import (
	"context"
	"errors"
	"slices"

	"github.com/stelelog/stele/topic/internal/overload"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/record"
)

// Under overload, a blocking call waits in the limiter of its partition, or of its topic if it writes to several
// partitions. It is admitted or shed as a whole. Asynchronous calls have an order, and pass no limiter.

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
	if partial, ok := errors.AsType[*record.PartialError](err); ok {
		return partial.Err // other callers may see it, and none of their records was appended
	}
	return err
}

// runAdmitted runs a call for several partitions once the limiter admits it.
func (s *splitCall) runAdmitted(ctx context.Context, p *Producer, limiter *overload.Limiter) ([]record.Position, error) {
	// A call of several batches for one partition is late because of its size. A call for a partition without a
	// leader must still reach the other partitions.
	exempt := func(sh *share) bool { return len(sh.pieces) > 1 || sh.queue.leaderless() }
	if _, timed := ctx.Deadline(); !timed || slices.ContainsFunc(s.shares, exempt) {
		return s.run(ctx, p)
	}

	ticket, err := limiter.Admit(ctx)
	if err != nil {
		return nil, request.Explain(ctx, err, "produce to %q", s.shares[0].queue.topic)
	}

	positions, err := s.run(ctx, p)
	ticket.Done(served(err))
	return positions, err
}
