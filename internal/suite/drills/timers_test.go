//go:build integration

package drills

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

const scheduledTopicDeleted = "scheduled_topic_deleted"

var timerDrills = []drill{{
	code: scheduledTopicDeleted, subject: topicT, detail: `scheduler "s"`, cause: recreatedUnderTimers(schedulerS),
}, {
	code: scheduledTopicDeleted, subject: topicT, detail: `key-value store "s"`, cause: recreatedUnderTimers(timersOfStoreS),
}, {
	code: scheduledTopicDeleted, subject: topicT,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		addTimers(f, schedulerS(f))
		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "t", stele.WithGrace(time.Hour)))
		return f.Current(), func() {
			mustRun(f, f.Current(), printed(f, f.Current(), scheduledTopicDeleted, "undelete")...)
			awaitTimers(f, "a b")
		}
	},
}, {
	code: scheduledTopicDeleted, subject: topicT,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		addTimers(f, schedulerS(f))
		restore := deleteTopic(f, "t")
		return f.Current(), func() {
			restore()
			awaitTimers(f, "a b")
		}
	},
}, {
	code: scheduledTopicDeleted, subject: topicT,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		f.Create("t", stele.TopicConfig{})
		scheduler := schedulerS(f)
		require.NoError(f, scheduler.Add(f.Ctx, schedule.Item{ID: "a", Topic: "t", After: 24 * time.Hour}))
		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "t"))
		return f.Current(), func() { f.OK(scheduler.Cancel(f.Ctx, "a")) }
	},
}}

func schedulerS(f *feature.Fixture) *schedule.Scheduler {
	scheduler, err := schedule.Open(f.Ctx, f.Current(), "s", schedule.Config{})
	require.NoError(f, err)
	return scheduler
}

func timersOfStoreS(f *feature.Fixture) *schedule.Scheduler {
	store, err := kv.Open(f.Ctx, f.Current(), "s", kv.Config{})
	require.NoError(f, err)
	return store.Scheduler()
}

// timerDelay is longer than a drill waits for its problem.
const timerDelay = 3 * time.Minute

// addTimers creates the topic "t", and schedules the records "a" and "b" for it. The second has no ID.
func addTimers(f *feature.Fixture, scheduler *schedule.Scheduler) {
	f.Create("t", stele.TopicConfig{})
	records := feature.Words("a b")
	require.NoError(f, scheduler.Add(f.Ctx,
		schedule.Item{ID: "a", Topic: "t", After: timerDelay, Record: records[0]},
		schedule.Item{Topic: "t", After: timerDelay, Record: records[1]}))
}

func awaitTimers(f *feature.Fixture, want string) {
	time.Sleep(timerDelay + time.Second)
	require.Equal(f, want, f.Text("t"))
}

// recreatedUnderTimers deletes "t" and creates it again, while two records wait for it and a third becomes due.
func recreatedUnderTimers(open func(*feature.Fixture) *schedule.Scheduler) func(*testing.T) (*stele.Node, func()) {
	return func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		scheduler := open(f)
		addTimers(f, scheduler)
		require.NoError(f, scheduler.Add(f.Ctx, schedule.Item{Topic: "t", After: 3 * time.Second, Record: feature.Words("due")[0]}))

		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "t"))
		f.Create("t", stele.TopicConfig{})
		time.Sleep(5 * time.Second)

		return f.Current(), func() {
			mustRun(f, f.Current(), printed(f, f.Current(), scheduledTopicDeleted, "schedule redirect")...)
			awaitTimers(f, "due a b")
		}
	}
}

// A drill cannot name this problem's subject, which is the random ID of the topic.
func TestTheAdviceSavesTimersForATopicThatTheClusterNeverKnew(t *testing.T) {
	longtest.SkipSlow(t)
	startShell(t)

	var file bytes.Buffer
	feature.Run(t, 1, func(f *feature.Fixture) {
		scheduler := schedulerS(f)
		addTimers(f, scheduler)
		f.OK(backup.Write(f.Ctx, f.Current(), &file, backup.Config{Topics: []string{scheduler.Topic()}}))
	})

	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Allow(10 * time.Minute)
		f.OK(backup.Restore(f.Ctx, f.Current(), backup.RestoreConfig{}, &file))
		f.Create("t", stele.TopicConfig{})
		time.Sleep(90 * time.Second)

		mustRun(f, f.Current(), strings.Replace(printed(f, f.Current(), scheduledTopicDeleted, "schedule redirect")[0], "NAME", "t", 1))
		awaitTimers(f, "a b")
		require.NotContains(f, runCommand(f, f.Current(), "health").stdout, scheduledTopicDeleted)
	})
}

func TestADeletedTopicWithoutTimersIsNoProblem(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 1, func(f *feature.Fixture) {
		scheduler := schedulerS(f)
		addTimers(f, scheduler)
		f.Create("served", stele.TopicConfig{})
		require.NoError(f, scheduler.Add(f.Ctx, schedule.Item{Topic: "served"}))
		f.Until("the record arrives", func() bool { return len(f.Read("served")) == 1 })
		time.Sleep(time.Second)

		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "served"))
		time.Sleep(5 * time.Second)

		all, err := f.Current().Problems(f.Ctx)
		require.NoError(f, err)
		require.False(f, slices.ContainsFunc(all, func(p stele.Problem) bool { return p.Code == scheduledTopicDeleted }), "%+v", all)
	})
}
