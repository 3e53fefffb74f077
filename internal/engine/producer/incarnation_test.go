package producer_test

import (
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// A lookup that found the topic's first incarnation completes during the second, and must not
// replace the cached view.
//
// Property: P4
func TestALateLookUpChangesNothing(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		first := c.Create("orders", 1)
		n := c.Node(1)
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		_, err := p.Produce(t.Context(), "orders", rig.Record("of the first life"))
		require.NoError(t, err)
		require.NoError(t, n.Topics.DeleteTopic(t.Context(), "orders"))
		require.False(t, (*producer.Producer)(p).Cache(first), "it is gone")
		second := c.Create("orders", 1)
		want := []string{"1", "2", "3"}
		for _, value := range want {
			_, err = p.Produce(t.Context(), "orders", rig.Record(value))
			require.NoError(t, err)
			require.False(t, (*producer.Producer)(p).Cache(first), "there is a newer one")
		}
		require.True(t, (*producer.Producer)(p).Cache(second))
		require.Equal(t, want, n.Dump("orders", 0))
	})
}

// A partition queue that has failed is not recreated with the same producer ID, which would
// reuse sequence numbers.
//
// Property: P4
func TestFailedQueueDoesNotReuseSequences(t *testing.T) {
	for _, name := range []string{"", "biller"} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := rig.Start(t, 3, 1)
				c.Create("orders", 1)
				leader := c.Leader("orders", 0)
				p := rig.NewProducer(t, c.Node(leader.ID%3+1), topic.ProducerConfig{Name: name})
				var wrong atomic.Bool
				c.OnCall(func(_, _ raftlog.NodeID, method string) error {
					if method == "topic.forward" && wrong.Swap(false) {
						return topic.ErrTopicDeleted // although it is not deleted
					}
					return nil
				})
				_, err := p.Produce(t.Context(), "orders", rig.Record("1"))
				require.NoError(t, err)
				for _, value := range []string{"2", "3"} {
					wrong.Store(true)
					_, err = p.Produce(t.Context(), "orders", rig.Record("lost"))
					require.ErrorIs(t, err, topic.ErrTopicDeleted)
					_, err = p.Produce(t.Context(), "orders", rig.Record(value))
					require.NoError(t, err)
				}
				require.Equal(t, []string{"1", "2", "3"}, leader.Dump("orders", 0))
			})
		})
	}
}

// Property: I10
func TestProducersForgetDeletedTopics(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("kept", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		_, err := p.Produce(t.Context(), "kept", rig.Record("x"))
		require.NoError(t, err)
		require.Equal(t, 2, (*producer.Producer)(p).CacheSize())
		for i := range 10 {
			name := fmt.Sprint("passing-", i)
			c.Create(name, 2)
			for at := range uint32(2) {
				_, err := p.ProduceTo(t.Context(), name, at, rig.Record("x"))
				require.NoError(t, err)
			}
			require.NoError(t, c.Node(2).Topics.DeleteTopic(t.Context(), name))
		}
		rig.Settle(t, "forgotten", func() bool { return (*producer.Producer)(p).CacheSize() == 2 })
	})
}
