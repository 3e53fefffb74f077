//go:build integration

package drills

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

var deliveryDrills = []drill{{
	code: "delivery_failing", subject: topicT, detail: "accepted records",
	cause: undeliverable(func(f *feature.Fixture, stopTopic func()) {
		stopTopic()
		f.OK(f.Current().Accept(f.Ctx, "t", feature.Words("a")...))
	}),
}, {
	code: "delivery_failing", subject: topicT, detail: "committed transactions",
	cause: undeliverable(func(f *feature.Fixture, stopTopic func()) {
		transactor, err := f.Current().NewTransactor(f.Ctx, stele.TransactorConfig{})
		require.NoError(f, err)
		stopTopic()
		tx := transactor.Begin()
		require.NoError(f, tx.Produce(f.Ctx, "t", feature.Words("a")...))
		require.NoError(f, tx.Commit(f.Ctx))
	}),
}, {
	code: "delivery_failing", subject: topicT, detail: "parent topic",
	cause: undeliverable(func(f *feature.Fixture, stopTopic func()) {
		f.Create("parent", stele.TopicConfig{})
		require.NoError(f, f.Current().Attach(f.Ctx, "parent", "t", stele.AttachConfig{}))
		stopTopic()
		f.Write("parent", 0, feature.Words("a")...)
	}),
}, {
	code: "delivery_failing", subject: topicT, detail: "scheduled records",
	cause: undeliverable(func(f *feature.Fixture, stopTopic func()) {
		scheduler, err := schedule.Open(f.Ctx, f.Current(), "s", schedule.Config{})
		require.NoError(f, err)
		require.NoError(f, scheduler.Add(f.Ctx, schedule.Item{ID: "a", Topic: "t", After: time.Second}))
		stopTopic()
	}),
}, {
	code: "delivery_failing", subject: topicT, detail: `key-value store "s"`,
	cause: undeliverable(func(f *feature.Fixture, stopTopic func()) {
		store, err := kv.Open(f.Ctx, f.Current(), "s", kv.Config{})
		require.NoError(f, err)
		stopTopic()
		f.OK(store.Commit(f.Ctx, kv.Put("k", nil), kv.Produce("t", stele.Record{})))
	}),
}, {
	code: "delivery_failing", subject: topicT, detail: `key-value store "s"`,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		store := storeWithTimer(f)
		restore := deleteTopic(f, "t")
		return f.Current(), func() {
			restore()
			f.OK(store.Commit(f.Ctx, kv.Unschedule("a")))
			f.Until("the records arrive", func() bool { return len(f.Read("t")) > 0 })
		}
	},
}, {
	code: "scheduled_discarded", subject: topicT, detail: `key-value store "s"`, lingers: 10 * time.Minute, skip: longtest.SkipSlow,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		f.Allow(2 * time.Hour)
		store := storeWithTimer(f)
		deleteTopic(f, "t")
		time.Sleep(59 * time.Minute)
		return f.Current(), func() { f.OK(store.Scheduler().Cancel(f.Ctx, "a")) }
	},
}}

// storeWithTimer returns a store that produces to a new topic "t" every minute.
func storeWithTimer(f *feature.Fixture) *kv.Store {
	f.Create("t", stele.TopicConfig{})
	store, err := kv.Open(f.Ctx, f.Current(), "s", kv.Config{})
	require.NoError(f, err)
	f.OK(store.Commit(f.Ctx, kv.Schedule(schedule.Item{ID: "a", Topic: "t", Repeat: "@every 1m"})))
	return store
}

// undeliverable calls send with three nodes and a topic "t". stopTopic crashes the node that has its only replica.
func undeliverable(send func(f *feature.Fixture, stopTopic func())) func(*testing.T) (*stele.Node, func()) {
	return func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 3, func(cfg *stele.Config) { cfg.NoRebalance = true })
		f.Create("t", stele.TopicConfig{Replicas: 1})
		holder := f.Leader("t", 0)
		f.Via = (holder + 1) % 3
		send(f, func() { f.Kill(holder) })
		return f.Current(), func() {
			f.Restart(holder)
			f.Until("the record arrives", func() bool { return len(f.Read("t")) == 1 })
		}
	}
}
