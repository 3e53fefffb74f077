package request

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// A Retrier repeats the attempts of a request. Each attempt chooses its own node. One that chooses
// a node known to be silent fails unsent, and the next follows without a delay.
type Retrier struct {
	// Again reports whether an error calls for another attempt, as Transient and NoEffect do.
	Again func(error) bool
	// Writes reports that the request changes something. No error then hides that an attempt may have had effect.
	Writes bool
	// Life, if not nil, ends the request with the error ext.Ended(Life).
	Life context.Context
	// Patience, if not 0, is how long attempts are started if the context has no deadline.
	Patience time.Duration
}

// NotRefused reports whether the outcome of err is Retry or Unknown.
func NotRefused(err error) bool { return raftlog.OutcomeOf(err) != raftlog.OutcomeRefused }

// Transient reports whether an idempotent request may succeed after err.
func Transient(err error) bool { return NotRefused(err) && !errors.Is(err, record.ErrLost) }

// NoEffect is Transient for a request that must not take effect twice.
func NoEffect(err error) bool { return Transient(err) && !IsUnknown(err) }

// Always repeats the attempts until one succeeds or the request ends.
func Always(error) bool { return true }

// On repeats the attempts that fail with target.
func On(target error) func(error) bool { return func(err error) bool { return errors.Is(err, target) } }

// Never allows a single attempt.
func Never(error) bool { return false }

// Do calls attempt, at least once, until it returns nil or an error that r.Again rejects, and
// returns that. If the request runs out of time first, the error names the last reason. A transient
// error has the outcome Unknown if any attempt had, and otherwise Retry.
func (r Retrier) Do(ctx context.Context, attempt func() error) error {
	var (
		began  = time.Now()
		mark   = raftlog.Retry
		pause  backoff.Request
		reason error
		doubt  bool
	)

	for {
		err := attempt()
		if err == nil {
			return nil
		}

		netaddr.NoteFailure(ctx)
		if IsUnknown(err) {
			mark = raftlog.Unknown
			doubt = true
		}

		again := r.Again(err)
		end := r.ended(ctx)
		// An attempt that was cut short says less than the one before it.
		if reason == nil || end == nil || (!errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded)) {
			reason = err
		}

		_, patient := ctx.Deadline()
		switch {
		case permit.IsDenial(err) && doubt: // the right was withdrawn after an attempt that may have had effect
			return raftlog.Unknown(wire.WithoutOutcome(err))
		case !again && !Transient(err) && doubt && r.Writes:
			return raftlog.Unknown(fmt.Errorf("%w; an earlier attempt may have had effect", err))
		case !again && !Transient(err):
			return err
		case end != nil:
		case !again, !patient && r.Patience > 0 && time.Since(began) >= r.Patience:
			return mark(err)
		default:
			pause.WaitAfter(ctx, err)
			end = r.ended(ctx)
		}

		switch {
		case end == nil:
		case errors.Is(end, record.ErrClosed), reason.Error() == end.Error():
			return mark(end)
		default:
			return mark(WithReason(end, reason))
		}
	}
}

// ended returns why the request must end, or nil.
func (r Retrier) ended(ctx context.Context) error {
	switch {
	case r.Life != nil && r.Life.Err() != nil:
		return ext.Ended(r.Life)
	case context.Cause(ctx) == context.DeadlineExceeded: // also of clock.CancelAfter
		return context.DeadlineExceeded
	}
	return ctx.Err()
}
