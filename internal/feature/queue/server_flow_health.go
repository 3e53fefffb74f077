package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/storage"
)

const (
	// sweepEvery is the least interval between two visits of the whole index that no caller has asked for.
	sweepEvery = time.Second
	// crowdedFor is how long the retries must crowd the state before any are deferred. The pace of each tenant is known by then.
	crowdedFor = time.Second
	// surveyEvery is the interval between checks for problems. By the first, the workers have found a new leader.
	surveyEvery = 5 * time.Second

	// nearlyFull is the fraction of an index's memory or reach at which it is a problem.
	nearlyFull = 0.75
	// pinnedBytes is how much of the log a job that waits may keep before that is a problem.
	pinnedBytes = 32 << 20

	// onDiskOnly, as flow.oldest, stands for a postponed job whose record the log has dropped.
	onDiskOnly = -1
)

// A tender is the goroutine of a flow. Its times are those of flow.now.
type tender struct {
	*server
	flow            *flow
	swept, surveyed time.Duration
	untidy          bool // the index has had something since the last sweep
	crowded         bool
	crowdedSince    time.Duration

	first  storage.Offset // of the job that kept the log at the last survey
	copied int64          // bytes of the deferred jobs that have entered the log while that job has kept it

	tooLarge, pinned, held *problem.Tracker
}

// tend indexes the backlog and then each new record, and ends the workers' polls when jobs can be leased.
func (s *server) tend(ctx context.Context, f *flow) {
	t := &tender{
		server:   s,
		flow:     f,
		tooLarge: s.env.Problems.Track(problem.BacklogTooLarge),
		pinned:   s.env.Problems.Track(problem.TenantPaused),
		held:     s.env.Problems.Track(problem.JobHoldsLog),
	}
	defer t.held.End()
	defer t.tooLarge.End()
	defer t.pinned.End()

	s.indexes.users.Add(1)
	defer s.indexes.release(f)

	clock.Loop(ctx, nil, func() clock.Wake {
		wake := clock.Wake{On: s.leader.Changed(), Or: f.recheck}
		more, err := s.scan(f)
		wake.After = t.pass(ctx)

		switch {
		case err != nil:
			s.log().Debug("cannot read the backlog of a queue; retrying", zap.String("queue", f.def.Name), zap.Error(err))
			wake.After = retryTimers
		case more:
			nudge(f.recheck)
		}
		return wake
	})
}

// pass does the work that is due, and returns the time until the next pass, or 0 if only a change needs one.
func (t *tender) pass(ctx context.Context) (wait time.Duration) {
	f := t.flow
	_, end, _ := t.leader.Bounds() // scan reports the error

	var surplus []queuestate.Item
	var idle bool
	t.viewFlow(f, func(st *queuestate.State, q *queuestate.Queue) {
		now := f.now()
		if now-t.swept >= sweepEvery {
			t.swept = now
			f.sweep(q)
			f.index.Release(now)
			t.untidy = f.index.Bytes() > 0
			if before := f.counted; t.indexes.account(f) < 1 && f.counted < before {
				nudge(f.recheck) // the scan may go on
			}
		} else {
			t.untidy = t.untidy || f.index.Bytes() > 0
		}

		if f.usable() && t.isClogged(st, q, now) {
			ready, _, _ := q.Waiting()
			surplus = f.index.Surplus(q, ready > maxReturned, now)
			for _, item := range surplus {
				_, body := q.Place(item.Offset)
				t.copied += int64(len(body))
			}
		}

		if wait = f.index.Wake(now); f.index.Available(q, nil, now) > 0 {
			nudge(t.watchers.recheck)
		}

		// A sweep, a deferral, a survey or another queue's memory may be due without any change.
		if idle = q.Counts(end).Depth == 0; (!idle || t.untidy) && (wait == 0 || wait > time.Second) {
			wait = time.Second
		}
	})

	if len(surplus) > 0 {
		op := queuestate.Op{Kind: queuestate.Defer, Queue: f.def.ID, Items: surplus}
		if t.submit(ctx, op) != nil {
			_ = clock.Sleep(ctx, retryTimers, nil) // the next pass tries again
		}
	}

	switch now := f.now(); {
	case idle:
		t.surveyed = now
		t.tooLarge.End()
		t.pinned.End()
		t.held.End()
		f.oldest.Store(0)
	case now-t.surveyed >= surveyEvery:
		t.surveyed = now
		t.survey()
	}
	return wait
}

// isClogged reports whether ready retries have been keeping other jobs out of the state. It is called inside view.
func (t *tender) isClogged(st *queuestate.State, q *queuestate.Queue, now time.Duration) bool {
	ready, _, _ := q.Waiting()
	if !t.crowded {
		t.crowdedSince = now
	}
	t.crowded = !q.Paused && (q.Shelf.Due(st.Now) || ready > maxReturned)
	if !t.crowded || ready == 0 || now-t.crowdedSince < crowdedFor {
		return false
	}

	_, bytes, _ := st.Capacity(q)
	return ready > maxReturned/2 || bytes < queuestate.MaxBody+queuestate.BodyOverhead
}

// hasExcuses reports whether a job of q may grow old although nothing is wrong.
func hasExcuses(q *queuestate.Queue) bool {
	return len(q.PausedTenants()) > 0 || q.Flow.Rate > 0 || q.Flow.TenantRate > 0
}

// survey updates the problems of a flow, and its oldest job.
func (t *tender) survey() {
	f := t.flow
	start, end, err := t.leader.Bounds()
	if err != nil {
		return
	}

	var (
		memory, reach   float64
		unread          storage.Offset
		first           storage.Offset // that keeps the log
		later, finished int64          // bytes that follow it
		paused          []string
		unexcused       = ext.NoHold
	)
	t.viewFlow(f, func(st *queuestate.State, q *queuestate.Queue) {
		memory = t.indexes.account(f)
		reach = st.ReachUsed(q, end)
		unread = max(end-f.scanned, 0)

		// The jobs before one that was passed over are not postponed, because that would free nothing.
		passed := q.Undelivered(0) < q.Next()
		if first = q.Oldest(); passed {
			first = q.Undelivered(0)
		}
		if first != t.first {
			t.first = first
			t.copied = 0
		}

		size := f.readBytes / max(f.readRecords, 1)
		later = int64(end-first)*size + t.copied
		if q.DeleteFinished && passed {
			finished = later - int64(q.Counts(end).Depth-q.OnDisk())*size
		}
		paused = slices.Clone(q.PausedTenants())
		if hasExcuses(q) {
			unexcused = f.index.OldestUnexcused(f.now())
		}
	})

	subject := problem.Subject{Topic: t.topicName(), Queue: f.def.Name}
	if max(memory, reach) >= nearlyFull {
		t.tooLarge.Fail(subject, fmt.Errorf("the backlog takes %.0f%% of the leader's memory for it and %.0f%% of the queue's state, "+
			"and %d jobs wait behind it", 100*min(memory, 1), 100*min(max(reach, 0), 1), unread))
	} else {
		t.tooLarge.End()
	}

	// The detail has no tenant's name, because that is part of a record, which not all who see problems may read.
	keeps := fmt.Errorf("the job at offset %d keeps about %d MiB in the log", first, later>>20)
	switch {
	case len(paused) > 0 && later >= pinnedBytes && t.belongsTo(first, paused):
		t.pinned.Fail(subject, keeps)
		t.held.End()
	case finished >= pinnedBytes:
		t.pinned.End()
		t.held.Fail(subject, keeps)
	default:
		t.pinned.End()
		t.held.End()
	}

	var stamp int64
	if unexcused < start {
		stamp = onDiskOnly
	} else if unexcused < end {
		stamp, _ = t.appendTime(unexcused) // the next survey tries again
	}
	f.oldest.Store(stamp)
}

// belongsTo reports whether a record in the log is the job of one of some tenants.
func (t *tender) belongsTo(o storage.Offset, tenants []string) bool {
	labels, _, err := t.readLabels(&t.flow.def, o, o+1, nil)
	return err == nil && slices.Contains(tenants, labels[0].Tenant)
}

// reportPartitions lists as a problem that a flow is in a partition other than 0, until ctx ends.
func (s *server) reportPartitions(ctx context.Context, f *flow) {
	held := s.env.Problems.Track(problem.QueueHasPartitions)
	defer held.End()

	held.Fail(problem.Subject{Topic: s.topicName(), Queue: f.def.Name}, errors.New("only partition 0 delivers jobs"))
	<-ctx.Done()
}
