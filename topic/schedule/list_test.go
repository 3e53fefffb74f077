package schedule_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/schedule"
)

func TestAll(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		f.create("t", stele.TopicConfig{})
		s := f.open(f.Node(0), "s")
		want := items("t", 1003, time.Now().Add(time.Hour).Truncate(time.Second).UTC(), time.Second)
		want[5].ID = ""
		added := slices.Clone(want)
		slices.Reverse(added)
		require.NoError(f, s.Add(f.ctx, added...))
		f.OK(s.Cancel(f.ctx, want[0].ID))
		var got []schedule.Item
		for it, err := range s.All(f.ctx) {
			require.NoError(f, err)
			got = append(got, it)
		}
		require.Equal(f, want[1:], got)
	})
}
