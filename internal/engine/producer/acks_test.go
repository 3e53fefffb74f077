package producer_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// Property: P8
func TestAcksLeaderSurvivesPowerLossOfTheLeader(t *testing.T) {
	for _, remote := range []bool{false, true} {
		virtual.Test(t, func(t *testing.T) {
			c := newForwardCluster(t, 1, 2)
			leader, follower, n := c.roles()
			if !remote {
				n = leader
			}
			p := c.claimedProducer(n, topic.ProducerConfig{Acks: topic.AcksLeader})
			c.Isolate(follower.ID, true)
			ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			defer cancel()
			want := []string{"a", "b", "c"}
			for _, value := range want {
				at, err := p.Produce(ctx, "orders", rig.Record(value))
				require.NoError(t, err)
				require.Equal(t, []topic.Position{{Offset: topic.NoOffset}}, at)
			}
			c.CrashAll(simfs.Strict, 1, 2, 3)
			require.EqualValues(t, 3, n.Topics.Stats().Lost, "no quorum had confirmed them")
			c.Isolate(follower.ID, false)
			c.StartAll()
			require.Equal(t, want, c.Leader("orders", 0).Dump("orders", 0))
		})
	}
}

// Property: P8
func TestFlushAndProduceIfWaitForAQuorum(t *testing.T) {
	for _, acks := range []topic.Acks{topic.AcksLeader, topic.AcksNone} {
		virtual.Test(t, func(t *testing.T) {
			c := newForwardCluster(t, 1, 2)
			_, follower, n := c.roles()
			p := c.claimedProducer(n, topic.ProducerConfig{Acks: acks})
			c.Isolate(follower.ID, true)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			r := rig.Record("a")
			_, err := p.Produce(ctx, "orders", r)
			require.NoError(t, err)
			r.Value[0] = 'x' // the caller owns it again
			ended := make(chan error, 2)
			go func() { ended <- p.Flush(t.Context()) }()
			synctest.Wait()
			go func() { ended <- p.ProduceIf(t.Context(), topic.TopicPartition{Topic: "orders"}, 1, rig.Record("b")) }()
			rig.Pass(100 * time.Millisecond)
			require.Empty(t, ended)
			c.Isolate(follower.ID, false)
			require.NoError(t, errors.Join(<-ended, <-ended))
			require.Equal(t, []string{"a", "b"}, n.Dump("orders", 0))
		})
	}
}

func TestAcksNoneCountsLostRecords(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newForwardCluster(t, 1, 2)
		_, _, n := c.roles()
		_, err := n.Topics.NewProducer(topic.ProducerConfig{Acks: 3})
		require.ErrorAs(t, err, new(*metastore.InvalidError))
		c.intercept(func(context.Context, string, func() ([]byte, error)) ([]byte, error) {
			return nil, raftlog.Retry(errors.New("unreachable"))
		})
		p := rig.NewProducer(t, n, topic.ProducerConfig{Acks: topic.AcksNone, MaxBatchBytes: 1024, MaxBufferedBytes: 1024, FailWhenFull: true})
		r := topic.Record{Value: make([]byte, 700)}
		_, err = p.Produce(t.Context(), "orders", r, r, r)
		require.NoError(t, err)
		_, err = p.Produce(t.Context(), "orders", r)
		require.ErrorAs(t, err, new(*topic.BufferFullError))
		require.ErrorContains(t, p.Close(t.Context()), "3 record(s) failed")
		require.EqualValues(t, 3, n.Topics.Stats().Lost)
	})
}
