//go:build integration

package drills

import (
	"context"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/service"
)

var removedJobDrills = []drill{{
	code: "jobs_waiting", subject: stele.ProblemSubject{Topic: "recurring.old", Queue: "old"}, longer: 4 * time.Minute,
	cause: removeJob("old", false),
}, {
	code: "jobs_waiting", subject: stele.ProblemSubject{Topic: "mail.recurring.v1.old", Queue: "v1.old"}, longer: 4 * time.Minute,
	cause: removeJob("mail:v1.old", false),
}, {
	code: "recurring_job_orphaned", subject: stele.ProblemSubject{Worker: "recurring old", Topic: "recurring.old", Queue: "old"},
	cause: removeJob("old", true),
}, {
	code: "recurring_job_orphaned", subject: stele.ProblemSubject{Worker: "recurring mail:old", Topic: "mail.recurring.old", Queue: "old"},
	cause: removeJob("mail:old", true),
}}

// removeJob removes a recurring job from the code. The remedy requires that the advice ends every problem,
// and the filling of the topic.
func removeJob(name string, deleteQueue bool) func(*testing.T) (*stele.Node, func()) {
	return func(t *testing.T) (*stele.Node, func()) {
		f, job := feature.Start(t, 1), recurring.JobOf(name)
		node := f.Node(0)
		old := runWorkers(t, node, func(s *service.Service) {
			s.Repeat(name, "@every 10s", func(context.Context, time.Time) error { return nil })
		})
		time.Sleep(15 * time.Second)
		require.NoError(t, old.Stop(f.Ctx))
		if deleteQueue {
			require.NoError(t, node.DeleteQueue(f.Ctx, job.Topic(), job.Name))
		}
		problems := func() []stele.Problem {
			all, err := node.Problems(t.Context())
			require.NoError(t, err)
			return all
		}
		end := func() stele.Offset {
			ranges, err := node.Offsets(t.Context(), job.Topic())
			require.NoError(t, err)
			return ranges[0].End
		}
		return node, func() {
			all := problems()
			require.Len(t, all, 1)
			follow(t, node, all[0].Advice)
			virtual.Sleep(time.Second)
			before := end()
			virtual.Sleep(2 * time.Minute)
			require.Equal(t, before, end())
			require.Empty(t, problems())

			returned := time.Now()
			runs := make(chan time.Time, 100)
			runWorkers(t, node, func(s *service.Service) {
				s.Repeat(name, "@every 10s", func(_ context.Context, due time.Time) error {
					runs <- due
					return nil
				})
			})
			require.WithinRange(t, <-runs, returned, returned.Add(11*time.Second), "a job that returns makes up no runs")
		}
	}
}

// follow does what the commands of an advice do, with their arguments and in their order.
func follow(t *testing.T, node *stele.Node, advice string) {
	cancel := regexp.MustCompile(`^stele schedule cancel -store (\S+) -id (\S+)$`)
	deleteQueue := regexp.MustCompile(`^stele queue delete -topic (\S+) -name (\S+) -drop-jobs$`)
	for _, command := range regexp.MustCompile("`(.*?)`").FindAllStringSubmatch(advice, -1) {
		if args := deleteQueue.FindStringSubmatch(command[1]); args != nil {
			require.NoError(t, node.DeleteQueue(t.Context(), args[1], args[2]))
			continue
		}
		args := cancel.FindStringSubmatch(command[1])
		require.NotNil(t, args, command[1])
		scheduler, err := schedule.Open(t.Context(), node, args[1], schedule.Config{})
		require.NoError(t, err)
		canceled, err := scheduler.Cancel(t.Context(), args[2])
		require.NoError(t, err)
		require.True(t, canceled)
	}
}
