package producer_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A batch expires while it waits for a new producer ID. Later records must start at the new
// ID's first sequence, or they would need yet another ID.
//
// Property: P4
func TestExpiredBatchLeavesNoSequenceGap(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 3, 1)
		late := &rig.LateClock{Clock: clock.System()}
		c.Config = func(cfg *topic.Config) { cfg.Clock, cfg.CallTimeout, cfg.NoHandBack = late, 2*time.Second, true }
		c.StartAll()
		const part = 0
		top := c.Create("orders", 1)
		metadata, _ := c.Node(1).Meta.Leader()
		n := c.Node(metadata%3 + 1) // it leads the partition, but must request IDs from another node
		c.Transfer(top, n.ID)
		produce := func(p *topic.Producer, value string) error {
			_, err := p.ProduceTo(t.Context(), "orders", part, rig.Record(value))
			return err
		}
		p, other := rig.NewProducer(t, n, topic.ProducerConfig{Name: "biller"}), rig.NewProducer(t, n, topic.ProducerConfig{})
		for _, value := range []string{"0", "1", "2"} {
			require.NoError(t, produce(p, value))
		}
		require.NoError(t, produce(other, "other"))
		late.By.Add(int64(topic.ProducerExpiry + time.Hour))
		rig.Pass(15 * time.Second) // the cluster time follows the clocks
		require.NoError(t, produce(other, "later"))

		var deaf atomic.Bool
		deaf.Store(true)
		c.OnCall(func(from, _ raftlog.NodeID, method string) error {
			if deaf.Load() && from == n.ID && method == "meta.propose" {
				return raftlog.Retry(errors.New("it cannot be reached"))
			}
			return nil
		})
		expired, kept := make(chan error, 1), make(chan error, 1)
		go func() { expired <- produce(p, "expired") }()
		rig.Pass(9 * time.Second) // the request for an ID fails after 10 s
		go func() { kept <- produce(p, "kept") }()
		err := <-expired
		require.ErrorIs(t, err, raftlog.ErrRetry)
		rig.SaysWhere(t, err, "identity")
		deaf.Store(false)
		require.NoError(t, <-kept)
		require.Equal(t, []string{"0", "1", "2", "other", "later", "kept"}, n.Dump("orders", part))
		require.Equal(t, topic.ProducerBatch{ID: producerOf(n, rig.At("orders", part), 0).ID, Epoch: 1}, producerOf(n, rig.At("orders", part), 5))
	})
}

// producerOf returns the producer of the batch that contains an offset.
func producerOf(n *rig.Node, at topic.TopicPartition, o int64) topic.ProducerBatch {
	t := n.Cluster.T
	r, err := n.Topics.NewReader(t.Context(), at, topic.FromOffset(storage.Offset(o)))
	require.NoError(t, err)
	defer r.Close()
	v, err := r.Fetch(t.Context(), 1)
	require.NoError(t, err)
	b, _, err := topic.ReadBatch(v.Bytes())
	require.NoError(t, err)
	return b.Producer()
}
