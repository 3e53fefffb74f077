package backup

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// logged is like values, but includes the redriven letters.
func (s *site) logged(name string) (all []int) {
	s.Helper()
	for _, r := range s.ReadRaw(name) {
		all = append(all, number(r))
	}
	slices.Sort(all)
	return all
}

// Of four letters, one is redriven and one discarded. Then either topic or both are lost.
func TestSettledLettersStaySettled(t *testing.T) {
	for name, lost := range map[string][]string{"both": {"jobs", "dead"}, "jobs": {"jobs"}, "dead": {"dead"}} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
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
				require.Equal(t, []int{0, 0, 1, 1, 2, 2, 3}, s.logged("jobs"))
			})
		})
	}
}

// The letters of two partitions are settled from the newest to the oldest, so each ledger has gaps.
func TestTheReleasedFormatReturnsOnceNoLetterWaits(t *testing.T) {
	for name, lost := range map[string][]string{"both": {"jobs", "dead"}, "jobs": {"jobs"}, "dead": {"dead"}} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				s := start(t, 1)
				s.create("jobs", stele.TopicConfig{Partitions: 2})
				s.create("dead", stele.TopicConfig{})
				cfg := stele.QueueConfig{DeadLetter: "dead"}
				q := s.queue("jobs", cfg)
				for i := range 4 {
					s.write("jobs", uint32(i%2), numbers(i, 1)...)
					require.NoError(t, q.Reject(s.ctx, s.receive(q, 1)...))
					s.until("the dead letter arrives", func() bool { return s.queueStatus(q).Failed == 0 })
				}
				require.NoError(t, q.DiscardLetter(s.ctx, 3))
				s.ok(q.RedriveLetter(s.ctx, 2))
				require.NoError(t, q.DiscardLetter(s.ctx, 1))
				virtual.Sleep(time.Minute) // for the leader's count, which joins the ranges
				archive, _ := s.backup("")
				require.EqualValues(t, version4, archive[len(magic)], "letter 0 waits")

				require.NoError(t, q.DiscardLetter(s.ctx, 0))
				virtual.Sleep(time.Minute)
				archive, _ = s.backup("")
				require.Less(t, int(archive[len(magic)]), int(version4))
				for _, name := range lost {
					require.NoError(t, s.node().DeleteTopic(s.ctx, name))
				}
				require.NoError(t, s.restore(RestoreConfig{Topics: lost}, archive))

				n, err := s.queue("jobs", cfg).Redrive(s.ctx)
				require.NoError(t, err)
				require.Zero(t, n)
				require.ElementsMatch(t, []int{0, 1, 2, 2, 3}, s.logged("jobs"))
			})
		})
	}
}
