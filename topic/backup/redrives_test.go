package backup

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

// Of four letters, one is redriven and one discarded. Then either topic or both are lost.
func TestSettledLettersStaySettled(t *testing.T) {
	for name, lost := range map[string][]string{"both": {"jobs", "dead"}, "jobs": {"jobs"}, "dead": {"dead"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := start(t, 1)
				s.create("jobs", stele.TopicConfig{})
				s.create("dead", stele.TopicConfig{})
				cfg := stele.QueueConfig{DeadLetter: "dead"}
				q := s.queue("jobs", cfg)
				s.write("jobs", 0, numbers(0, 4)...)
				require.NoError(t, q.Reject(s.ctx, s.receive(q, 4)...))
				s.until("the dead letters arrive", func() bool { return s.queueStatus(q).Failed == 0 })
				s.ok(q.RedriveLetter(s.ctx, 1))
				require.NoError(t, q.DiscardLetter(s.ctx, 3))
				archive, _ := s.backup("")
				require.EqualValues(t, version4, archive[len(magic)])
				for _, name := range lost {
					require.NoError(t, s.node().DeleteTopic(s.ctx, name))
				}
				require.NoError(t, s.restore(RestoreConfig{Topics: lost}, archive))

				q = s.queue("jobs", cfg)
				require.ErrorContains(t, feature.ErrOf(q.RedriveLetter(s.ctx, 3)), "not discarded")
				s.ok(q.Redrive(s.ctx))
				require.Equal(t, []int{0, 0, 1, 1, 2, 2, 3}, s.values("jobs"))
			})
		})
	}
}
