package producer_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// Heartbeats do not invalidate producers' cached topics. A member that moves, dies, returns or
// drains does.
//
// Property: H7
func TestHeartbeatsKeepTheViewsOfProducers(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.StartForMoves(t, 3, 1, nil)
		c.Create("orders", 2)
		var producers []*topic.Producer
		for _, n := range c.Running() {
			producers = append(producers, rig.NewProducer(t, n, topic.ProducerConfig{}))
		}
		learn := func() {
			t.Helper()
			for _, p := range producers {
				_, err := p.Produce(t.Context(), "orders", rig.Record("a"))
				require.NoError(t, err)
			}
		}
		know := func() (n int) {
			synctest.Wait()
			for _, p := range producers {
				if (*producer.Producer)(p).IsCached("orders") {
					n++
				}
			}
			return n
		}
		leader := func() *metastore.Store {
			var found *metastore.Store
			rig.Settle(t, "who leads", func() bool {
				for _, n := range c.Running() {
					if id, _ := n.Meta.Leader(); id == n.ID {
						found = n.Meta
					}
				}
				return found != nil
			})
			return found
		}
		member := func(id raftlog.NodeID) metastore.Member {
			m, ok := leader().Member(id)
			require.True(t, ok)
			return m
		}
		hear := func(id raftlog.NodeID) {
			t.Helper()
			m := member(id)
			errs, err := leader().RecordHeartbeats(t.Context(), []metastore.Heartbeat{{Node: id, Nonce: m.Nonce, Newest: metastore.NewestOf(2)}})
			require.NoError(t, err)
			require.NoError(t, errs[0])
			for _, n := range c.Running() { // everywhere
				require.NoError(t, n.Meta.Barrier(t.Context()))
				now, _ := n.Meta.Member(id)
				require.Greater(t, now.Liveness.Stamp, m.Liveness.Stamp)
			}
		}
		hear(2) // the first heartbeat records the release
		learn()
		require.Equal(t, 3, know())
		for range 10 {
			hear(2)
			require.Equal(t, 3, know())
		}
		learn()
		for _, change := range []struct {
			what string
			do   func()
		}{
			{"it moved", func() { require.NoError(t, leader().SetAddress(t.Context(), 2, member(2).Nonce, "moved:1")) }},
			{"it is dead", func() { c.MarkDead(2) }},
			{"it lives", func() { hear(2) }},
			{"it drains", func() { c.Depart(2, metastore.Drains) }},
		} {
			learn()
			require.Equal(t, 3, know())
			change.do()
			for _, n := range c.Running() {
				require.NoError(t, n.Meta.Barrier(t.Context()))
			}
			require.Zero(t, know(), change.what)
		}
		learn()
	})
}
