package service

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/schedule"
)

// watchRule lists a problem while the job's rule is not the declared one, until ctx ends. It does not add the rule
// again: two builds would take turns, and the job would follow neither.
func (r *repeater) watchRule(ctx context.Context, scheduler *schedule.Scheduler) {
	replaced := r.service.Node.Internals().Problems.Track(problem.DeclarationReplaced)
	defer replaced.End()

	for clock.Sleep(ctx, time.Minute, nil) == nil {
		item, found, err := schedule.Internals().Peek(scheduler, ctx, r.job.Name)
		switch {
		case permit.IsDenial(err): // the job itself needs no such right
			r.service.log.Warn("cannot check that the rule of a recurring job stays in force", zap.Stringer("job", r.job), zap.Error(err))
			return
		case err != nil: // the scheduler's outage is a problem of its own
		case !found:
			replaced.Fail(r.subject(), fmt.Errorf("the rule was canceled, and is declared as %q", r.rule))
		case item.Repeat != schedulestate.Portable(r.rule):
			replaced.Fail(r.subject(), fmt.Errorf("the rule is %q and declared as %q", item.Repeat, r.rule))
		default:
			replaced.End()
		}
	}
}
