package schedule_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/schedule"
)

func TestItemsAreCanceledOnAFullDisk(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Create("due", stele.TopicConfig{})
		item := func(id string) schedule.Item { return schedule.Item{ID: id, Topic: "due", After: time.Hour} }

		s, err := schedule.Open(f.Ctx, f.Node(0), "timers", schedule.Config{})
		require.NoError(f, err)
		require.NoError(f, s.Add(f.Ctx, item("member"), item("client")))
		f.FillDisk(0)

		for id, node := range map[string]*stele.Node{"member": f.Node(0), "client": f.Connect()} {
			s, err := schedule.Open(f.Ctx, node, "timers", schedule.Config{})
			require.NoError(f, err)
			require.ErrorAs(f, s.Add(f.Ctx, item("new")), new(*stele.DiskFullError))

			canceled, err := s.Cancel(f.Ctx, id)
			require.NoError(f, err)
			require.True(f, canceled)
		}
	})
}
