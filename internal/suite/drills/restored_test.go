//go:build integration

package drills

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/state"
)

var restoredDrills = []drill{{
	code: "handle_stale", subject: stele.ProblemSubject{Topic: "_stele.lease.s"}, detail: "holders and tokens",
	cause: staleHandle(func(f *feature.Fixture) func() error {
		set, err := lease.Open(f.Ctx, f.Current(), "s", lease.Config{})
		require.NoError(f, err)
		replaceTopic(f, set.Topic())
		return func() error { return feature.ErrOf(set.TryAcquire(f.Ctx, "a", lease.Options{})) }
	}),
}, {
	code: "handle_stale", subject: stele.ProblemSubject{Topic: "_stele.kv.s"}, detail: "not restored from a backup of the deleted one",
	cause: staleHandle(func(f *feature.Fixture) func() error {
		store, err := kv.Open(f.Ctx, f.Current(), "s", kv.Config{})
		require.NoError(f, err)
		require.NoError(f, f.Current().DeleteTopic(f.Ctx, store.Topic()))
		f.OK(kv.Open(f.Ctx, f.Current(), "s", kv.Config{}))
		return func() error { return feature.ErrOf(store.Get(f.Ctx, "a")) }
	}),
}, {
	code: "handle_stale", subject: topicT, detail: "receipts and offsets",
	cause: staleHandle(func(f *feature.Fixture) func() error {
		f.Create("t", stele.TopicConfig{})
		q, err := f.Current().CreateQueue(f.Ctx, "t", "q", stele.QueueConfig{})
		require.NoError(f, err)
		replaceTopic(f, "t")
		return func() error { return feature.ErrOf(q.Receive(f.Ctx, 1)) }
	}),
}, {
	code: "handle_stale", subject: stele.ProblemSubject{Topic: "_stele.state.s"}, detail: "stopped the state machine",
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		r, err := state.Open(f.Ctx, f.Current(), "s", stateless{}, state.Config{})
		require.NoError(f, err)
		replaceTopic(f, r.Topic())
		return f.Current(), func() { f.OK(state.Open(f.Ctx, f.Current(), "s", stateless{}, state.Config{})) }
	},
}, {
	code: "attachment_lost", subject: topicT, detail: `"parent", with a delay of 1h`, cause: severedBy("parent"),
}, {
	code: "attachment_lost", subject: topicT, detail: `"parent", with a delay of 1h`, cause: severedBy("t"),
}, {
	code: "delivery_failing", subject: topicT, detail: "unless a restore of it begins",
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		scheduleForT(f)
		return f.Current(), deleteTopic(f, "t")
	},
}, {
	code: "scheduled_discarded", subject: topicT, detail: "_stele.schedule.s", lingers: 10 * time.Minute, skip: longtest.SkipSlow,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		f.Allow(2 * time.Hour)
		scheduler := scheduleForT(f)
		deleteTopic(f, "t")
		f.Create("t", stele.TopicConfig{})
		time.Sleep(59 * time.Minute)
		status, err := scheduler.Status(f.Ctx)
		require.NoError(f, err)
		require.Equal(f, schedule.Status{Waiting: 1, Due: 59}, status)
		return f.Current(), func() {
			f.OK(scheduler.Cancel(f.Ctx, "a"))
			require.Empty(f, f.Read("t"))
		}
	},
}}

type stateless struct{}

func (stateless) Apply(state.Entry) (int, error) { return 0, nil }
func (stateless) Snapshot() (io.WriterTo, error) { return new(bytes.Reader), nil }
func (stateless) Restore(io.Reader) error        { return nil }

// deleteTopic backs up a topic and deletes it.
func deleteTopic(f *feature.Fixture, name string) (restore func()) {
	var archive bytes.Buffer
	f.OK(backup.Write(f.Ctx, f.Current(), &archive, backup.Config{Topics: []string{name}}))
	require.NoError(f, f.Current().DeleteTopic(f.Ctx, name))
	return func() { f.OK(backup.Restore(f.Ctx, f.Current(), backup.RestoreConfig{}, &archive)) }
}

func replaceTopic(f *feature.Fixture, name string) { deleteTopic(f, name)() }

// staleHandle keeps calling the result of open, which uses a handle of a topic that was replaced.
func staleHandle(open func(*feature.Fixture) func() error) func(*testing.T) (*stele.Node, func()) {
	return func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 2)
		use := open(f)
		for range 2 {
			all, err := f.Current().Problems(f.Ctx)
			require.NoError(f, err)
			for _, p := range all {
				require.NotEqual(f, "handle_stale", p.Code, "a program may drop the handle after its first error")
			}
			require.ErrorIs(f, use(), stele.ErrTopicDeleted)
			time.Sleep(15 * time.Second)
		}
		return f.Node(1), func() {
			f.Stop(0)
			f.Restart(0)
		}
	}
}

func severedBy(restored string) func(*testing.T) (*stele.Node, func()) {
	return func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		f.Create("parent", stele.TopicConfig{})
		f.Create("t", stele.TopicConfig{})
		attach := func() {
			require.NoError(f, f.Current().Attach(f.Ctx, "parent", "t", stele.AttachConfig{Delay: time.Hour}))
		}
		attach()
		replaceTopic(f, restored)
		return f.Current(), attach
	}
}

func scheduleForT(f *feature.Fixture) *schedule.Scheduler {
	f.Create("t", stele.TopicConfig{})
	scheduler, err := schedule.Open(f.Ctx, f.Current(), "s", schedule.Config{})
	require.NoError(f, err)
	require.NoError(f, scheduler.Add(f.Ctx, schedule.Item{ID: "a", Topic: "t", Repeat: "@every 1m"}))
	return scheduler
}
