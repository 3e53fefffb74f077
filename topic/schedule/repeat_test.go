package schedule_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/schedule"
)

// occurrences returns the timestamps of a topic's records.
func (f fixture) occurrences(topic string) (all []time.Time) {
	for _, r := range f.Read(topic) {
		all = append(all, r.Timestamp.UTC())
	}
	return all
}

func (f fixture) get(s *schedule.Scheduler, id string) schedule.Item {
	f.Helper()
	it, found, err := s.Get(f.ctx, id)
	require.NoError(f, err)
	require.True(f, found)
	return it
}

// Three instances declare the same job, each at every start, and restart around its times.
func TestEachOccurrenceIsDeliveredOnce(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		f.create("out", stele.TopicConfig{Partitions: 1})
		tick := schedule.Item{ID: "tick", Topic: "out", Repeat: "@every 1s"}
		for i := range 3 {
			require.NoError(f, f.open(f.Node(i), "s").Add(f.ctx, tick))
			time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second)))
		}
		for range 3 {
			leader := f.Leader("_stele.schedule.s", 0)
			f.Kill(leader)
			time.Sleep(4 * time.Second)
			f.Restart(leader)
			require.NoError(f, f.open(f.Node(leader), "s").Add(f.ctx, tick))
		}
		time.Sleep(5500 * time.Millisecond)
		s := f.open(f.Node(0), "s")
		it := f.get(s, "tick")
		require.Equal(f, it.Last.Add(time.Second), it.At)
		require.WithinDuration(f, time.Now(), it.Last, 1100*time.Millisecond)
		canceled, err := s.Cancel(f.ctx, "tick")
		require.True(f, canceled, err)
		time.Sleep(2 * time.Second)

		got := f.occurrences("out")
		require.Greater(f, len(got), 18)
		for i, at := range got {
			require.Equal(f, got[0].Truncate(time.Second).Add(time.Duration(i)*time.Second), at)
		}
		require.Equal(f, schedule.Status{Delivered: int64(len(got)), Canceled: 1}, f.await(s, drained))
	})
}

func TestAMonthlyJobSurvivesOutagesClockChangesAndRestores(t *testing.T) {
	longtest.SkipSlow(t)
	withCluster(t, 1, func(f fixture) {
		const day = 24 * time.Hour
		month := func(m time.Month) time.Time { return time.Date(virtual.Year, m, 1, 0, 0, 0, 0, time.UTC) } // virtual time starts in January
		job := schedule.Item{ID: "bill", Topic: "out", Repeat: "@monthly"}
		restartAt := func(ahead time.Duration) schedule.Item {
			f.Kill(0)
			f.SetClock(0, ahead)
			f.Restart(0)
			s := f.open(f.Node(0), "s")
			require.NoError(f, s.Add(f.ctx, job))
			time.Sleep(5 * time.Second)
			return f.get(s, "bill")
		}
		f.create("out", stele.TopicConfig{Partitions: 1})
		restartAt(0)
		require.Equal(f, month(2), restartAt(40*day).Last)
		require.Equal(f, month(3), restartAt(20*day).At)
		require.Equal(f, month(2), restartAt(41*day).Last)
		require.Equal(f, month(5), restartAt(130*day).Last)
		require.Equal(f, []time.Time{month(2), month(5)}, f.occurrences("out"))

		archive, _ := f.backup(backup.Config{})
		other := newFixture(f.T, 1)
		other.SetClock(0, 160*day)
		other.Restart(0)
		f.OK(backup.Restore(f.ctx, other.Node(0), backup.RestoreConfig{Rename: map[string]string{"out": "copy"}}, bytes.NewReader(archive)))
		s := other.open(other.Node(0), "s")
		other.await(s, func(s schedule.Status) bool { return s.Delivered == 3 })
		require.Equal(f, schedule.Item{ID: "bill", Topic: "copy", Repeat: "@monthly", Last: month(6), At: month(7)}, other.get(s, "bill"))
		require.Equal(f, []time.Time{month(2), month(5), month(6)}, other.occurrences("copy"))
	})
}

func TestAddIfAbsentAndListing(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		f.create("t", stele.TopicConfig{})
		s := f.open(f.Node(0), "s")
		adds := func(it schedule.Item) bool {
			it.Topic = "t"
			added, err := s.AddIfAbsent(f.ctx, it)
			require.NoError(f, err)
			return added
		}
		require.True(f, adds(schedule.Item{ID: "after", After: time.Second}))
		require.False(f, adds(schedule.Item{ID: "after", After: time.Hour}))
		require.True(f, adds(schedule.Item{ID: "at", At: time.Now().Add(time.Hour)}))
		require.True(f, adds(schedule.Item{ID: "yearly", Repeat: "@yearly"}))
		require.True(f, adds(schedule.Item{ID: "daily", Repeat: "@daily"}))
		require.False(f, adds(schedule.Item{ID: "daily", Repeat: "@hourly"}))
		var listed []string
		for it, err := range s.All(f.ctx) {
			require.NoError(f, err)
			listed = append(listed, it.ID+it.Repeat)
		}
		require.Equal(f, []string{"daily@daily", "yearly@yearly", "after", "at"}, listed)
		f.await(s, func(s schedule.Status) bool { return s.Delivered == 1 })
		require.True(f, adds(schedule.Item{ID: "after", After: time.Hour}))

		for _, bad := range []schedule.Item{{Repeat: "@daily"}, {ID: "x", Repeat: "daily"}, {ID: "x", Repeat: "@daily", After: 1}} {
			bad.Topic = "t"
			require.ErrorAs(f, s.Add(f.ctx, bad), new(*stele.InvalidError))
		}
		require.ErrorAs(f, feature.ErrOf(s.AddIfAbsent(f.ctx, schedule.Item{Topic: "t"})), new(*stele.InvalidError))

	})
}

// Nodes of earlier releases evaluate the stored rule, and know no days.
func TestIntervalInDaysIsStoredInHours(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		f.create("out", stele.TopicConfig{Partitions: 1})
		s := f.open(f.Node(0), "s")
		require.NoError(f, s.Add(f.ctx, schedule.Item{ID: "tick", Topic: "out", Repeat: "@every 14d"}))
		require.Equal(f, "@every 336h0m0s", f.get(s, "tick").Repeat)
	})
}
