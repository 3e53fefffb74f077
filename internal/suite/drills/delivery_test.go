//go:build integration

package drills

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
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
}}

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
