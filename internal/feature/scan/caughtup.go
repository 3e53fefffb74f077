package scan

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// resumeWait is how long WaitCaughtUp waits for a new loop after one has ended. A program may
// leave its loop regularly, for example to save the cursor.
const resumeWait = time.Second

// roundGrace is how long after Config.CallTimeout a caller still waits for a round, whose error names
// what is unavailable.
const roundGrace = 100 * time.Millisecond

var (
	errLoopEnded  = raftlog.Retry(errors.New("the loop over Records has ended"))
	errNoResponse = raftlog.Retry(errors.New("the metadata or a partition has not responded in time"))
)

// WaitCaughtUp implements stele.TopicReader.WaitCaughtUp.
func (r *Reader) WaitCaughtUp(ctx context.Context) error {
	switch {
	case ctx == nil:
		return topic.ErrNoContext
	case r.cfg.StopAtEnd:
		return &metastore.InvalidError{Field: "TopicReaderConfig.StopAtEnd", Value: "true", Allowed: "false, to call WaitCaughtUp"}
	}

	targets, err := r.awaitTargets(ctx, r.loop.state.Load)
	if err == nil {
		err = r.awaitLoop(ctx, targets)
	}
	if err != nil {
		return request.Wrap("wait for the reader to catch up", err)
	}
	return nil
}

// awaitTargets returns the ends of all partitions, as of some time after the call began. It gives up if
// the loop, whose state it gets from loop, has ended.
func (r *Reader) awaitTargets(ctx context.Context, loop func() *loopState) (targets []target, err error) {
	if r.lifetime.Err() != nil {
		return nil, r.closedError()
	}
	if ctx.Err() != nil {
		return nil, raftlog.Retry(ctx.Err())
	}

	env := r.source.Env()

	// The limit covers the wait for an earlier caller's round too.
	var limit <-chan time.Time
	if _, ok := ctx.Deadline(); !ok {
		timer := time.NewTimer(env.CallTimeout + roundGrace)
		defer timer.Stop()
		limit = timer.C
	}

	retrier := request.Retrier{
		Again: func(err error) bool {
			return request.Transient(err) && !errors.Is(err, errLoopEnded) && r.lifetime.Err() == nil
		},
		Patience: env.CallTimeout,
	}
	err = retrier.Do(ctx, func() error {
		round := r.ends.join()
		defer round.callers.Done()

		for !notify.Closed(round.done) {
			if err := r.pause(ctx, loop(), round.done, limit); err != nil {
				return fmt.Errorf("the ends of the partitions are not known yet: %w", err)
			}
		}

		targets = round.targets
		return request.ReadError(round.err)
	})
	if err != nil && r.lifetime.Err() != nil { // the cause says more than the interrupted request
		return nil, r.closedError()
	}
	if errors.Is(err, topic.ErrTopicDeleted) { // the loop is about to fail in the same way
		return nil, failedError{err}
	}
	return targets, err
}

// awaitLoop waits until the loop has reached the targets, and is running.
func (r *Reader) awaitLoop(ctx context.Context, targets []target) error {
	for _, t := range targets {
		finished := t.probe.finished
		for !finished.reached(t.end) {
			raised := finished.watch(t.end)
			if finished.reached(t.end) {
				break
			}
			if err := r.pause(ctx, r.loop.state.Load(), raised, nil); err != nil {
				return fmt.Errorf("the loop has not finished %v up to offset %d: %w", t.probe.name, t.end, err)
			}
		}
	}

	// A loop that has ended may have failed and left its state unusable, even if no record is missing.
	for {
		state := r.loop.state.Load()
		if r.lifetime.Err() != nil {
			return r.closedError()
		}
		if state.running {
			return nil
		}
		if err := r.pause(ctx, state, nil, nil); err != nil {
			return fmt.Errorf("no loop is running: %w", err)
		}
	}
}

// pause waits until event is closed or the loop's state has changed. It returns an error if
// WaitCaughtUp must give up instead. limit may be nil.
func (r *Reader) pause(ctx context.Context, state *loopState, event <-chan struct{}, limit <-chan time.Time) error {
	var abandoned <-chan time.Time
	if !state.ended.IsZero() {
		timer := time.NewTimer(resumeWait - time.Since(state.ended))
		defer timer.Stop()
		abandoned = timer.C
	}

	var err error
	select {
	case <-event:
	case <-state.replaced:
	case <-abandoned:
		err = errLoopEnded
	case <-limit:
		err = errNoResponse
	case <-ctx.Done():
		err = raftlog.Retry(ctx.Err())
	case <-r.lifetime.Done():
	}

	if r.lifetime.Err() != nil {
		return r.closedError()
	}
	return err
}

// closedError returns the error of WaitCaughtUp for a reader whose lifetime has ended. It matches
// ErrClosed, so that a failure of the loop is not mistaken for a fault of the caller's request.
func (r *Reader) closedError() error {
	cause := r.closeCause()
	if errors.Is(cause, topic.ErrClosed) {
		return cause
	}
	return failedError{cause}
}

// A failedError has the text and the outcome of the error that ended Records.
type failedError struct{ error }

func (e failedError) Unwrap() []error { return []error{e.error, topic.ErrClosed} }
