package schedule_test

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/schedule"
)

func (f fixture) restore(archive []byte, cfg backup.RestoreConfig) {
	f.Helper()
	f.OK(backup.Restore(f.ctx, f.Current(), cfg, bytes.NewReader(archive)))
}

func (f fixture) delete(name string) {
	f.Helper()
	require.NoError(f, f.Current().DeleteTopic(f.ctx, name, stele.WithGrace(0)))
}

// forOut addresses items to the topic "out".
func forOut(all []schedule.Item) []schedule.Item {
	for i := range all {
		all[i].Topic = "out"
	}
	return all
}

func TestItemsFollowARestoredTopic(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		node, now := f.Node(0), time.Now()
		f.create("out", stele.TopicConfig{Partitions: 2})
		archive, _ := f.backup(backup.Config{})
		f.OK(node.AddPartitions(f.ctx, "out", 5))
		s := f.open(node, "s")
		require.NoError(f, s.Add(f.ctx, forOut(items("between", 20, now.Add(5*time.Second), 0))...))
		require.NoError(f, s.Add(f.ctx, forOut(items("later", 20, now.Add(time.Minute), 0))...))
		require.NoError(f, s.Add(f.ctx, schedule.Item{ID: "daily", Topic: "out", Repeat: "@daily"}))

		f.delete("out")
		f.create("out", stele.TopicConfig{}) // as by a node that restarts
		f.restore(archive, backup.RestoreConfig{Rename: map[string]string{"out": "copy"}})
		f.await(s, func(s schedule.Status) bool { return s.Waiting == 21 })
		time.Sleep(5 * time.Second)
		require.Empty(f, f.read(node, "out"))
		require.Empty(f, f.read(node, "copy"))

		arrived := func(delivered int64, records int) {
			f.Helper()
			status := f.await(s, func(s schedule.Status) bool { return s.Delivered+s.Discarded >= delivered })
			require.Zero(f, status.Discarded)
			all := f.read(node, "out")
			require.Len(f, all, records)
			for _, a := range all {
				require.Equal(f, topic.PartitionOf(a.Key, 2), a.partition)
			}
		}
		f.delete("out")
		f.restore(archive, backup.RestoreConfig{})
		require.NoError(f, s.Add(f.ctx, forOut(items("new", 20, now, 0))...))
		arrived(40, 40)

		f.delete("out")
		f.restore(archive, backup.RestoreConfig{})
		arrived(60, 20)
	})
}

func TestARecurringItemFollowsARestoredTopicWithoutANode(t *testing.T) {
	longtest.SkipSlow(t)
	withCluster(t, 3, func(f fixture) {
		f.create("out", stele.TopicConfig{})
		archive, _ := f.backup(backup.Config{})
		s := f.open(f.Connect(), "s")
		require.NoError(f, s.Add(f.ctx, schedule.Item{ID: "tick", Topic: "out", Repeat: "@every 10s"}))
		f.delete("out")
		f.await(s, func(s schedule.Status) bool { return s.Due+s.Discarded == 2 })
		dead := f.Leader(s.Topic(), 0)
		f.Kill(dead)
		f.Via = (dead + 1) % 3
		f.restore(archive, backup.RestoreConfig{})
		require.Zero(f, f.await(s, func(s schedule.Status) bool { return s.Delivered+s.Discarded >= 6 }).Discarded)
		records := f.Read("out")
		require.GreaterOrEqual(f, len(records), 6)
		for i, r := range records {
			require.Equal(f, time.Duration(i)*10*time.Second, r.Timestamp.Sub(records[0].Timestamp))
		}
	})
}

func TestASchedulerAndItsTopicsMayBeRestoredApart(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		f.create("out", stele.TopicConfig{})
		s := f.open(f.Node(0), "s")
		require.NoError(f, s.Add(f.ctx, items("out", 3, time.Now().Add(10*time.Second), 0)...))
		archive, _ := f.backup(backup.Config{})

		f.delete(s.Topic())
		_, err := s.Status(f.ctx)
		require.ErrorIs(f, err, stele.ErrTopicDeleted)
		f.restore(archive, backup.RestoreConfig{Topics: []string{s.Topic()}})
		require.Equal(f, schedule.Status{Delivered: 3}, f.await(s, drained), "the handle follows")

		for _, order := range [][]string{{"out", s.Topic()}, {s.Topic(), "out"}} {
			other := newFixture(f.T, 1)
			for _, name := range order {
				other.restore(archive, backup.RestoreConfig{Topics: []string{name}})
				time.Sleep(2 * time.Second)
			}
			require.Equal(f, schedule.Status{Delivered: 3}, other.await(other.open(other.Node(0), "s"), drained))
			require.Len(f, other.read(other.Node(0), "out"), 3)
		}
	})
}

// copyOf returns a configuration that restores only the given topics, with ".copy" after their names.
func copyOf(topics ...string) backup.RestoreConfig {
	cfg := backup.RestoreConfig{Topics: topics, Rename: map[string]string{}}
	for _, name := range topics {
		cfg.Rename[name] = name + ".copy"
	}
	return cfg
}

func (f fixture) refusesCopy(archive []byte, cfg backup.RestoreConfig, destination string) {
	f.Helper()
	before := f.Current().Topics()
	_, err := backup.Restore(f.ctx, f.Current(), cfg, bytes.NewReader(archive))
	require.ErrorAs(f, err, new(*stele.InvalidError))
	require.ErrorContains(f, err, fmt.Sprintf("deliver to %q", destination))
	require.Len(f, f.Current().Topics(), len(before))
}

func TestACopyOfASchedulerDeliversToNoLiveTopic(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		s := f.open(f.Node(0), "s")
		for _, name := range []string{"out", "also", "unrelated"} {
			f.create(name, stele.TopicConfig{})
		}
		due := time.Now().Add(10 * time.Second)
		require.NoError(f, s.Add(f.ctx, append(items("out", 3, due, 0), items("also", 2, due, 0)...)...))
		archive, _ := f.backup(backup.Config{})
		alone, _ := f.backup(backup.Config{Topics: []string{s.Topic()}})
		f.await(s, drained)

		f.refusesCopy(archive, copyOf(s.Topic()), "also")
		f.refusesCopy(alone, copyOf(s.Topic()), "also")
		f.refusesCopy(archive, copyOf(s.Topic(), "unrelated"), "also")
		f.refusesCopy(archive, copyOf(s.Topic(), "also"), "out")

		// A topic that is restored under its own name takes the place of the deleted one, also for the original.
		f.delete("out")
		inPlace := copyOf(s.Topic(), "also")
		inPlace.Topics = append(inPlace.Topics, "out")
		f.refusesCopy(archive, inPlace, "out")
		f.restore(archive, backup.RestoreConfig{Topics: []string{"out"}})
		f.refusesCopy(archive, copyOf(s.Topic(), "also"), "out")

		f.restore(archive, copyOf(s.Topic(), "out", "also"))
		require.Equal(f, schedule.Status{Delivered: 5}, f.await(f.open(f.Node(0), "s.copy"), drained))
		require.Len(f, f.Read("out.copy"), 3)
		require.Len(f, f.Read("also.copy"), 2)
		require.Len(f, f.Read("also"), 2)
	})
}

func TestTheDestinationsOfACopyAreFoundInItsSnapshot(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		f.create("out", stele.TopicConfig{})
		f.create("busy", stele.TopicConfig{})
		s := f.open(f.Node(0), "s")
		require.NoError(f, s.Add(f.ctx, schedule.Item{ID: "yearly", Topic: "out", Repeat: "@yearly"}))

		large := schedule.Item{ID: "large", Topic: "busy", At: time.Now().Add(time.Hour), Record: feature.Padded("x", 500<<10)}
		f.Until("the first command is trimmed", func() bool {
			require.NoError(f, s.Add(f.ctx, large))
			ranges, err := f.Current().Offsets(f.ctx, s.Topic())
			require.NoError(f, err)
			return ranges[0].Start > 0
		})
		archive, _ := f.backup(backup.Config{})

		f.refusesCopy(archive, copyOf(s.Topic(), "busy"), "out")
		f.restore(archive, copyOf(s.Topic(), "busy", "out"))
	})
}

func TestASchedulerThatIsGoneMayReturnUnderAnotherName(t *testing.T) {
	for name, remove := range map[string]func(f fixture, topic string){
		"deleted": fixture.delete,
		"in its grace period": func(f fixture, topic string) {
			require.NoError(f, f.Current().DeleteTopic(f.ctx, topic, stele.WithGrace(time.Hour)))
		},
		"created again": func(f fixture, topic string) {
			f.delete(topic)
			f.open(f.Node(0), "s")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(f fixture) {
				f.create("out", stele.TopicConfig{})
				s := f.open(f.Node(0), "s")
				require.NoError(f, s.Add(f.ctx, items("out", 3, time.Now().Add(10*time.Second), 0)...))
				archive, _ := f.backup(backup.Config{})
				remove(f, s.Topic())

				f.restore(archive, copyOf(s.Topic()))
				require.Equal(f, schedule.Status{Delivered: 3}, f.await(f.open(f.Node(0), "s.copy"), drained))
				require.Len(f, f.Read("out"), 3)
			})
		})
	}
}
