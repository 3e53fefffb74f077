package service

import (
	"context"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/permit"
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
	if since, ok := recurring.CatchesUpSince(t.Incarnation, stored.Record); ok {
		return recurring.CatchUp(t.Incarnation, since), nil
	}

	// The item may be from a backup, whose cluster has gone on to run the occurrences that look missed here.
	now, err := node.Internals().Topics.Internals().Env().Time.Fetch(ctx)
	return recurring.CatchUp(t.Incarnation, now.Continued()), err
}
