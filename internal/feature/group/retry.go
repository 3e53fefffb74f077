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
	"github.com/stelelog/stele/internal/drain"
	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// A record that waits for another attempt keeps its key busy, but no handler. Its partition is not
// fetched while Config.Concurrency of its records wait. That keeps the order of a consumer without
// concurrency, and bounds the records that an outage exhausts at a time.

// stallPause is the interval at which a partition whose records were removed is reported again.
const stallPause = time.Minute

// The pause between attempts to append a dead letter grows from firstLetterPause to lastLetterPause.
const (
	firstLetterPause = 100 * time.Millisecond
	lastLetterPause  = 10 * time.Second
)

// A failure is the latest error of a record's handler.
type failure struct {
	cause     error
	shortened error // see deadletter.Postponement
	attempts  int
	delay     time.Duration // before the next attempt
	permanent bool
	snoozed   bool // it does not count as an attempt
	hung      bool // the call has not returned
}

// openDeadLetter checks the dead-letter topic and returns a producer for it. Only a new group needs the
// topic to exist, so that a restart stops no more partitions than the topic's deletion did.
func (c *Consumer) openDeadLetter(ctx context.Context) (*topic.Producer, error) {
	err := c.checkDeadLetter(ctx)
	if errors.Is(err, metastore.ErrTopicNotFound) || errors.Is(err, topic.ErrTopicDeleted) {
		if g, _ := c.client.summary(ctx); g != nil {
			c.log.Warn("consumer has no dead-letter topic; a partition that needs it will wait", zap.Error(err))
			err = nil
		}
	}
	if err != nil {
		return nil, err
	}
	return c.service.topics.NewProducer(topic.ProducerConfig{Codec: c.service.env.Admit.Limit.CopyCodec(topic.MaxRecordSize)})
}

func (c *Consumer) checkDeadLetter(ctx context.Context) error {
	name := c.cfg.DeadLetter
	found, err := c.service.source.Topics(ctx, name)
	if err == nil {
		err = cmp.Or(admit.Topic(&found[0]), admit.Ordinary(ctx, c.service.env.Meta, name))
	}
	if err != nil {
		return fmt.Errorf("dead-letter topic: %w", err)
	}
	if found[0].Config.Compact { // it would drop letters with equal keys
		return invalid.Field("ConsumerConfig.DeadLetter", name, "a topic that is not compacted")
	}
	return nil
}

// closeDeadLetter abandons the letters in flight. Their records are not committed.
func (c *Consumer) closeDeadLetter() {
	if c.letters != nil {
		_ = c.letters.Close(c.lifetime)
	}
}

// mayRetry reports whether an error of a call counts as a failed attempt, rather than ending Run.
func (d *dispatcher) mayRetry(cause error) bool {
	if !d.cfg.retries() || d.err != nil || d.ctx.Err() != nil || cause == drain.ErrHeld {
		return false
	}
	return d.letters != nil || (cause != ErrProcessTimeout && cause != errGoexit)
}

// judge counts a failed attempt of t.
func (d *dispatcher) judge(t *task, cause error) failure {
	f := failure{cause: cause, hung: t.hung}
	f.delay = backoff.Attempt(t.attempts+1, d.cfg.RetryDelay, d.cfg.MaxRetryDelay, d.service.env.Rand())
	excused := d.service.source.Stop().Reason() != nil
	d.site.Run(func() { // the error's methods are the host's code
		excused = excused || errors.Is(cause, topic.ErrDraining) || d.awaitsUpgrade(&t.record, cause)
		f.permanent = errors.Is(cause, deadletter.ErrPermanent)
		if p, ok := errors.AsType[deadletter.Postponement](cause); ok && !f.permanent {
			f.delay, f.snoozed = p.Postpone()
			f.shortened = p.Shortened()
		}
	})

	switch {
	case f.snoozed:
	case excused: // the stop of a node or an unfinished upgrade may have caused the error, so it uses up no attempt
		f.permanent = false
		f.delay = max(f.delay, ext.MinExcusedDelay)
	default:
		t.attempts++
	}
	f.attempts = t.attempts
	return f
}

// awaitsUpgrade calls deadletter.AwaitsUpgrade for the handler of r.
func (run runner) awaitsUpgrade(r *Record, cause error) bool {
	return deadletter.AwaitsUpgrade(cause, run.service.env.Problems, problem.Subject{Topic: r.Topic, Group: run.cfg.Group})
}

// postpone takes over a task whose call has ended, if it is to be retried or dead-lettered.
func (d *dispatcher) postpone(t *task) bool {
	failed, ok := errors.AsType[*RecordError](t.err)
	if !ok || !d.mayRetry(failed.Err) {
		return false
	}
	f := d.judge(t, failed.Err)
	if d.cfg.exhausted(f) && d.letters == nil {
		return false
	}

	k := claimOf(&t.record)
	w := t.window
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
		t.processed = d.afterFailure(ctx, &t.record, f)
		t.err = nil
		d.recovered <- t
	}(w.patience)
	return true
}

// afterFailure appends the dead letter of r and reports true, or waits until the next attempt is due.
func (run runner) afterFailure(ctx context.Context, r *Record, f failure) (processed bool) {
	log := run.log.With(zap.Stringer("partition", claimOf(r).name()), zap.Int64("offset", int64(r.Offset)), zap.Int("attempt", f.attempts))
	if run.cfg.exhausted(f) {
		return run.setAside(ctx, log, r, f)
	}
	if f.shortened != nil {
		list := run.service.env.Problems
		subject := problem.Subject{Node: list.Node(), Topic: claimOf(r).name().Topic, Group: run.cfg.Group}
		list.Note(problem.DelayShortened, subject, f.shortened.Error())
		log.Warn("consumer handler asked for too long a delay", zap.Error(f.shortened))
	}
	if !f.snoozed {
		log.Warn("consumer handler failed; retrying", zap.Error(f.cause))
	}
	_ = clock.Sleep(ctx, f.delay, nil)
	return false
}

// setAside tries to append the dead letter of r until ctx ends, and reports whether it has.
func (run runner) setAside(ctx context.Context, log *zap.Logger, r *Record, f failure) bool {
	k := claimOf(r)
	err := errors.New("the write has not finished")
	for tries := 1; ctx.Err() == nil; tries++ {
		// Report before the attempt, which may block for as long as the topic is unavailable.
		run.mu.Lock()
		k.unlettered.report(k, problem.DeadLettersBlocked, r.Offset, fmt.Errorf("group %s, dead-letter topic %s: %w",
			run.cfg.Group, run.cfg.DeadLetter, err))
		run.mu.Unlock()

		if err = run.deadLetter(ctx, r, f); err == nil {
			k.handled.DeadLettered.Add(1)
			run.reportDeadLetter(k, f.cause)
			log.Warn("consumer handler failed; the record is dead-lettered", zap.Error(f.cause))
			return true
		}

		if tries == 1 && ctx.Err() == nil {
			log.Warn("cannot append a dead letter; retrying", zap.Error(err))
		}
		_ = clock.Sleep(ctx, backoff.Nth(tries, firstLetterPause, lastLetterPause), nil)
	}
	return false
}

func (run runner) deadLetter(ctx context.Context, r *Record, f failure) error {
	from := deadletter.Origin{
		TopicPartition: claimOf(r).name(),
		Offset:         r.Offset,
		Group:          run.cfg.Group,
		Attempts:       f.attempts,
		Rejected:       f.permanent,
	}
	run.site.Run(func() { from.Cause = deadletter.Cause(f.cause) })

	limit := topic.MaxRecordSize
	if t, err := run.service.env.Meta.Topic(run.cfg.DeadLetter); err == nil {
		if t.Config.Compact { // it was created anew
			return errors.New("the topic is compacted")
		}
		limit = int(t.Config.MaxRecordBytes)
	}
	limit = run.service.env.Admit.Limit.Growth(&r.Record, limit)

	failed, err := run.forLetter(ctx, r)
	if err != nil {
		return err
	}

	// Like a queue's letter, that of a mirrored record still says which topics it came from.
	_, err = run.letters.ProduceTo(admit.KeepSkipHeaders(ctx), run.cfg.DeadLetter, 0, deadletter.New(failed, from, limit))
	return err
}

// over reports whether a task that is due needs no further call.
func (t *task) over() bool {
	// A task that has waited behind a hanging call of an earlier claim may be in a window without retries.
	return t.processed || (t.window.patience != nil && t.window.patience.Err() != nil)
}

// resume continues with a task that is due. A handler must be free, unless the task is over.
func (d *dispatcher) resume(t *task) {
	if t.over() {
		d.settle(t)
		d.leaveIfAllHang()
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
		if clock.Sleep(k.lifetime, stallPause, nil) == nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			k.stalled = false
			c.updateStreamLocked(k)
		}
	})
}
