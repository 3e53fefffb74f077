package service

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/topic/kv"
)

const (
	// watchEvery is how often each node looks at the last run.
	watchEvery = 30 * time.Second
	// keepTime bounds the storing of a run, and keepWait how long its result waits for that. A queue waits only
	// a second for a handler that has timed out.
	keepTime = 30 * time.Second
	keepWait = 500 * time.Millisecond
)

// runAndKeep calls the handler, and stores the result as the last run.
func (r *repeater) runAndKeep(ctx context.Context, due time.Time) error {
	s := r.service
	site := hostcall.NewSite(s.log, r.subject().Worker)
	started := time.Now()
	err := site.Do(func() error { return r.handle(ctx, due) })

	run := recurring.Run{Due: due, Started: started.UTC(), Took: time.Since(started), Node: s.Node.Name()}
	failure := ""
	counts := true
	if err != nil {
		site.Run(func() { failure, counts = describeFailure(err, context.Cause(ctx), run.Took) }) // the error's methods are the host's code
	}
	if !counts {
		return err
	}

	kept := make(chan struct{})
	go func() {
		defer close(kept)
		r.keep(run, err != nil, failure)
	}()
	_ = clock.Sleep(context.WithoutCancel(ctx), keepWait, kept) // that context does not end
	return err
}

// describeFailure returns the text for a handler's error, given the cause of its context's end, which may be nil.
// A run that was snoozed, or interrupted because the service stops, does not count.
func describeFailure(err, cause error, took time.Duration) (text string, counts bool) {
	switch {
	case snoozed(err), errors.Is(cause, context.Canceled):
		return "", false
	case errors.Is(cause, context.DeadlineExceeded):
		return fmt.Sprintf("canceled by the job's Timeout after %v: %v", took.Round(time.Second), err), true
	case cause != nil:
		return fmt.Sprintf("canceled (%v): %v", cause, err), true
	}
	return err.Error(), true
}

// snoozed reports whether err is the result of queue.Snooze.
func snoozed(err error) bool {
	var verdict interface{ Postpone() (time.Duration, bool) }
	if !errors.As(err, &verdict) {
		return false
	}
	_, snooze := verdict.Postpone()
	return snooze
}

// keep stores a run. Its failure must not repeat a job that has succeeded.
func (r *repeater) keep(run recurring.Run, failed bool, failure string) {
	ctx, cancel := clock.CancelAfter(context.Background(), keepTime)
	defer cancel()

	runs, err := r.openRuns(ctx)
	if err == nil {
		_, err = runs.Modify(ctx, r.job.Name, func(before kv.Entry) (kv.Op, error) {
			last := run
			if failed {
				last = run.Failed(failure, recurring.Decode(before.Value))
			}
			value, err := last.Encode()
			return kv.Put(r.job.Name, value), err
		})
	}
	if err != nil {
		r.service.log.Warn("cannot store the last run of a recurring job", zap.Stringer("job", r.job), zap.Error(err))
	}
}

// openRuns is called for each use, so that a store that was deleted or restored does not stay unusable.
func (r *repeater) openRuns(ctx context.Context) (*kv.Store, error) {
	return kv.Open(ctx, r.service.Node, r.job.Runs(), kv.Config{})
}

func (r *repeater) lastRun(ctx context.Context) (recurring.Run, error) {
	runs, err := r.openRuns(ctx)
	if err != nil {
		return recurring.Run{}, err
	}
	e, err := runs.Get(ctx, r.job.Name)
	if errors.Is(err, kv.ErrNotFound) {
		return recurring.Run{}, nil
	}
	return recurring.Decode(e.Value), err
}

// watchRuns reports the job as a problem while its runs fail. Every node does, under the same subject, since the
// next run may be on any. It fails only if it is denied the store.
func (r *repeater) watchRuns(ctx context.Context) error {
	failing := r.service.Node.Internals().Problems.Track(problem.RecurringJobFailing)
	defer failing.End()

	for wait := time.Duration(0); clock.Sleep(ctx, wait, nil) == nil; wait = watchEvery {
		last, err := r.lastRun(ctx)
		if _, denied := errors.AsType[*stele.DeniedError](err); denied {
			return err
		}
		if err == nil { // the store's outage is a problem of its own
			failing.Set(r.subject(), progressOf(last))
		}
	}
	return nil
}

// progressOf returns the facts about a job, given its last run. Its queue's do not suffice: with LatestOnly, a
// failed occurrence is skipped, which looks like a success.
func progressOf(last recurring.Run) problem.Progress {
	if last.Failures == 0 {
		return problem.Progress{}
	}

	ended := last.Started.Add(last.Took)
	return problem.Progress{
		Failures:     last.Failures,
		FirstFailure: ended.Add(-last.Failing),
		LastFailure:  ended,
		Error:        fmt.Sprintf("failures in a row: %d; the last, on node %s: %s", last.Failures, last.Node, last.Error),
	}
}

// probeRuns reads the last run, and makes a write that changes nothing.
func (r *repeater) probeRuns(ctx context.Context) error {
	runs, err := r.openRuns(ctx)
	if err != nil {
		return err
	}
	_, err = runs.Modify(ctx, r.job.Name, func(e kv.Entry) (kv.Op, error) { return kv.Check(r.job.Name, e.Revision), nil })
	return err
}
