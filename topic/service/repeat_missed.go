package service

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
)

// itemRecord returns the record of the job's item, which tells the scheduler what to do about missed occurrences.
func (r *repeater) itemRecord(ctx context.Context, scheduler *schedule.Scheduler) (stele.Record, error) {
	if r.cfg.LatestOnly {
		return stele.Record{}, nil
	}

	node := r.service.Node
	stored, found, err := scheduler.Get(ctx, r.job.Name)
	if err != nil && !permit.IsDenial(err) { // the job itself needs no such right
		return stele.Record{}, err
	}
	t, err := node.DescribeTopic(ctx, scheduler.Topic())
	if err != nil {
		return stele.Record{}, err
	}

	if !found {
		return recurring.CatchUp(t.Incarnation, time.UnixMilli(0)), nil
	}
	if since, ok := recurring.CatchesUpSince(t.Incarnation, stored.Record); ok && stored.Repeat == schedulestate.Portable(r.rule) {
		return recurring.CatchUp(t.Incarnation, since), nil
	}

	// The item has another rule, or may be from a backup, whose cluster has gone on to run the occurrences that look
	// missed here.
	now, err := node.Internals().Topics.Internals().Env().Time.Fetch(ctx)
	return recurring.CatchUp(t.Incarnation, now.Continued()), err
}

// A jobHandler handles one job of a recurring job's queue.
type jobHandler func(context.Context, stele.QueueMessage) error

// skipReplaced returns r.run, except that it skips the backlog of a rule that was replaced. The job must be declared.
func (r *repeater) skipReplaced(ctx context.Context, scheduler *schedule.Scheduler) (jobHandler, error) {
	item, _, err := scheduler.Get(ctx, r.job.Name)
	if err != nil && !permit.IsDenial(err) { // the job itself needs no such right
		return nil, err
	}
	t, err := r.service.Node.DescribeTopic(ctx, scheduler.Topic())
	if err != nil {
		return nil, err
	}

	replacement := recurring.ReplacementOf(t.Incarnation, item.Record, item.Last, item.At)
	warn := sync.OnceFunc(func() {
		r.service.log.Warn("a recurring job has several waiting occurrences of a rule that was replaced; the earlier ones are skipped",
			zap.Stringer("job", r.job))
	})

	return func(ctx context.Context, m stele.QueueMessage) error {
		begun := m.Attempt > 1 || queue.Internals(&m).Origins.Redriven()
		if !begun && replacement.Supersedes(m.Record) {
			warn()
			return nil
		}
		return r.run(ctx, m)
	}, nil
}
