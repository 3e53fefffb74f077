package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestAGroupThatStopsCommittingIsListedOnceItLosesRecords(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 1, func(t *testing.T, f *fixture) {
		f.Allow(time.Hour)
		f.serve(Config{}, 0)
		member := &consumer{client: f.dial(0)}
		form(t, member)
		f.Write("t", 0, feature.Words("a b")...)
		require.Zero(t, member.commit(1))

		codesAfter := func(d time.Duration) (codes []string) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Second) {
				require.Zero(t, member.heartbeat())
			}
			all, err := f.Node(0).Problems(f.Ctx)
			require.NoError(t, err)
			for _, p := range all {
				codes = append(codes, p.Code)
			}
			return codes
		}
		require.Empty(t, codesAfter(7*time.Minute), "it may be paused")

		f.OK(f.Node(0).SetRetention(f.Ctx, "t", stele.Retention{Age: time.Minute}))
		require.Equal(t, []string{"group_not_committing"}, codesAfter(7*time.Minute))

		require.Zero(t, member.commit(2))
		require.Empty(t, codesAfter(time.Minute))
	})
}
