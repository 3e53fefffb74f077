package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/admit"
	"github.com/stelelog/stele/topic/internal/deliver/deadletter"
)

// A record that waits for another attempt keeps its key busy, but no handler. Its partition is not
// fetched while Config.Concurrency of its records wait. That keeps the order of a consumer without
// concurrency, and bounds the records that an outage exhausts at a time.

// stallPause is the interval at which a partition whose records were removed is reported again.
const stallPause = time.Minute

// A failure is the latest error of a record's handler.
type failure struct {
	cause     error
	attempts  int
	permanent bool
}

// openDeadLetter checks the dead-letter topic and returns a producer for it.
func (s *Service) openDeadLetter(ctx context.Context, name string) (*topic.Producer, error) {
	found, err := s.source.Topics(ctx, name)
	if err == nil {
		err = cmp.Or(admit.Topic(&found[0]), admit.Ordinary(ctx, s.env.Meta, name))
	}
	if err != nil {
		return nil, fmt.Errorf("dead-letter topic: %w", err)
	}
	if found[0].Config.Compact { // it would drop letters with equal keys
		return nil, invalid("ConsumerConfig.DeadLetter", name, "a topic that is not compacted")
	}
	return s.topics.NewProducer(topic.ProducerConfig{})
}

// closeDeadLetter abandons the letters in flight. Their records are not committed.
func (c *Consumer) closeDeadLetter() {
	if c.letters != nil {
		_ = c.letters.Close(c.life)
	}
}

// postpone takes over a task whose handler has returned, if it is to be retried or dead-lettered.
func (d *dispatcher) postpone(t *task) bool {
	failed, ok := errors.AsType[*RecordError](t.err)
	if !ok || !d.cfg.retries() || d.err != nil || d.ctx.Err() != nil || failed.Err == ErrProcessTimeout || failed.Err == errGoexit {
		return false
	}
	t.attempts++
	f := failure{cause: failed.Err, attempts: t.attempts}
	d.site.Run(func() { f.permanent = errors.Is(f.cause, deadletter.ErrPermanent) }) // the error's methods are the host's code
	if d.cfg.exhausted(f) && d.letters == nil {
		return false
	}
	k, w := t.record.claim, t.window
	if w.patience == nil {
		w.patience, w.giveUp = context.WithCancel(w.ctx)
	}
	if !t.retrying {
		t.retrying = true
		w.retrying++
	}
	d.mu.Lock()
	d.updateLocked(k, w)
	if k.revoking {
		w.giveUp()
	}
	d.mu.Unlock()
	d.waiting++
	go func(ctx context.Context) {
		t.processed, t.err = d.afterFailure(ctx, &t.record, f)
		d.recovered <- t
	}(w.patience)
	return true
}

// afterFailure appends the dead letter of r and reports true, or waits until the next attempt is due. It
// returns an error if Run has to end.
func (run runner) afterFailure(ctx context.Context, r *Record, f failure) (processed bool, err error) {
	env := &run.service.env
	log := run.log.With(zap.Stringer("partition", r.claim.name()), zap.Int64("offset", int64(r.Offset)), zap.Int("attempt", f.attempts))
	if !run.cfg.exhausted(f) {
		log.Warn("consumer handler failed; retrying", zap.Error(f.cause))
	} else if err := run.deadLetter(ctx, r, f); err == nil {
		r.claim.handled.DeadLettered.Add(1)
		log.Warn("consumer handler failed; the record is dead-lettered", zap.Error(f.cause))
		return true, nil
	} else if raftlog.OutcomeOf(err) == raftlog.OutcomeRefused {
		return false, r.failed(fmt.Errorf("%w (the dead letter was refused: %v)", f.cause, err))
	} else if ctx.Err() == nil {
		log.Warn("cannot append a dead letter; retrying", zap.Error(err))
	}
	_ = clock.Sleep(ctx, env.Clock, backoff.Attempt(f.attempts, run.cfg.RetryDelay, run.cfg.MaxRetryDelay, env.Rand()), nil)
	return false, nil
}

func (run runner) deadLetter(ctx context.Context, r *Record, f failure) error {
	from := deadletter.Origin{TopicPartition: r.claim.name(), Offset: r.Offset, Group: run.cfg.Group, Attempts: f.attempts, Rejected: f.permanent}
	run.site.Run(func() { from.Cause = deadletter.Cause(f.cause) })
	limit := topic.MaxRecordSize
	if t, err := run.service.env.Meta.Topic(run.cfg.DeadLetter); err == nil {
		limit = int(t.Config.MaxRecordBytes)
	}
	_, err := run.letters.ProduceTo(ctx, run.cfg.DeadLetter, 0, deadletter.New(r.Record, from, limit))
	return err
}

// resume continues with a postponed task. A handler must be free.
func (d *dispatcher) resume(t *task) {
	if t.processed || t.err != nil || t.window.patience.Err() != nil {
		d.settle(t)
		return
	}
	d.countQueued(t, 1)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.startLocked(t)
}

// endRetries cuts short the waits in partitions that must move, or in all if Run is ending.
func (d *dispatcher) endRetries() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for k, w := range d.windows {
		if w.patience != nil && (k.revoking || d.err != nil) {
			w.giveUp()
		}
	}
}

// isRemoval reports whether a read failed because records that the group needs are gone.
func isRemoval(err error) bool {
	_, outOfRange := errors.AsType[*topic.OutOfRangeError](err)
	return outOfRange || errors.Is(err, topic.ErrMissedDelete)
}

// stallLocked stops reading k for a while. A seek replaces it at once.
func (c *Consumer) stallLocked(k *claim, err error) {
	k.stalled = true
	k.stopFetching()
	k.handled.Failed.Add(1)
	k.blocked.report(k, problem.PartitionBlocked, k.delivered.Offset, err)
	c.service.source.Go(func() {
		c.log.Error("consumer cannot continue in a partition until the group is moved or SkipRemoved is set", zap.Error(err))
		if clock.Sleep(k.life, c.service.env.Clock, stallPause, nil) == nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			k.stalled = false
			c.updateStreamLocked(k)
		}
	})
}
