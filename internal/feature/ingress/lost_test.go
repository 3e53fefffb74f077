package ingress_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/schedule"
)

// Whatever stores records for later delivery refuses those that it could never deliver.
func TestNothingIsAcknowledgedForALostPartition(t *testing.T) {
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		feature.On(c.T, c.Node(0)).Create("orders", stele.TopicConfig{Partitions: 3, Replicas: 1})
		c.Sleep(time.Second)
		c.Close(0)
		c.Kill(1)
		c.Kill(2)
		c.RecoverAlone(0)
		c.Start(0)
		f, n := feature.On(c.T, c.Node(0)), c.Node(0)
		transactor, err := n.NewTransactor(f.Ctx, stele.TransactorConfig{})
		require.NoError(f, err)
		defer transactor.Close(f.Ctx)
		scheduler, err := schedule.Open(f.Ctx, n, "timers", schedule.Config{})
		require.NoError(f, err)
		lost := n.Status().Lost
		require.Len(f, lost, 2)

		want := 0
		for i := range 12 {
			var r stele.Record
			var refusal error
			if i%2 == 0 {
				r.Key = fmt.Append(nil, i)
				if slices.Contains(lost, stele.TopicPartition{Topic: "orders", Partition: topic.PartitionOf(r.Key, 3)}) {
					refusal = stele.ErrPartitionLost
				}
			}
			delivery, err := n.Accept(f.Ctx, "orders", r)
			require.ErrorIs(f, err, refusal)
			require.NoError(f, delivery.Wait(f.Within(10*time.Second)))

			tx := transactor.Begin()
			require.ErrorIs(f, tx.Produce(f.Ctx, "orders", r), refusal)
			require.ErrorIs(f, tx.ProduceTo(f.Ctx, "orders", lost[0].Partition, r), stele.ErrPartitionLost)
			require.NoError(f, tx.Commit(f.Ctx))
			require.NoError(f, tx.Wait(f.Within(10*time.Second)))
			if refusal == nil {
				want++
			}

			if r.Key == nil { // its partition is chosen when it is due
				refusal = stele.ErrPartitionLost
			}
			require.ErrorIs(f, scheduler.Add(f.Ctx, schedule.Item{Topic: "orders", Record: r}), refusal)
		}
		require.True(f, 6 < want && want < 12, "keys go to both kinds of partition")
	})
}
