package schedule_test

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/schedule"
)

func TestTheOnlyCommandAfterACompactionIsErased(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Allow(2 * time.Hour)
		f.Create("due", stele.TopicConfig{})
		s, err := schedule.Open(f.Ctx, f.Node(0), "timers", schedule.Config{})
		require.NoError(f, err)

		add := func(id string, value []byte) {
			require.NoError(f, s.Add(f.Ctx, schedule.Item{ID: id, Topic: "due", After: 1000 * time.Hour, Record: stele.Record{Value: value}}))
		}
		add("secret", []byte("secret"))
		value := make([]byte, 128<<10)
		_, _ = rand.NewChaCha8([32]byte{}).Read(value) // it does not fail
		for range 240 {
			add("large", bytes.Clone(value))
		}

		commands := func() stele.OffsetRange {
			ranges, err := f.Node(0).Offsets(f.Ctx, s.Topic())
			require.NoError(f, err)
			return ranges[0]
		}
		time.Sleep(5 * time.Minute)
		compacted := commands()
		require.EqualValues(f, 1, compacted.End-compacted.Start, "one marker")

		f.OK(s.Cancel(f.Ctx, "secret"))
		time.Sleep(time.Hour)
		require.Greater(f, commands().Start, compacted.End)
	}, func(c *stele.Config) {
		c.SegmentBytes = 0
		c.EraseWithin = time.Hour
	})
}
