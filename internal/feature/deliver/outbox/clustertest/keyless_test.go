//go:build integration

package clustertest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// A keylessWriter writes one record without a key to the topic "spread", and waits until it is readable.
type keylessWriter func() error

// keylessWriters has each way to write, through the given node.
var keylessWriters = map[string]func(*feature.Fixture, *stele.Node) keylessWriter{
	"Produce": func(f *feature.Fixture, node *stele.Node) keylessWriter {
		producer, err := node.NewProducer(stele.ProducerConfig{})
		require.NoError(f, err)
		return func() error {
			_, err := producer.Produce(f.Within(5*time.Second), "spread", feature.Words("x")...)
			return err
		}
	},
	"Accept": func(f *feature.Fixture, node *stele.Node) keylessWriter {
		return func() error {
			delivery, err := node.Accept(f.Ctx, "spread", feature.Words("x")...)
			require.NoError(f, err)
			return delivery.Wait(f.Within(5 * time.Second))
		}
	},
	"Commit": func(f *feature.Fixture, node *stele.Node) keylessWriter {
		transactor, err := node.NewTransactor(f.Ctx, stele.TransactorConfig{})
		require.NoError(f, err)
		return func() error {
			tx := transactor.Begin()
			require.NoError(f, tx.Produce(f.Ctx, "spread", feature.Words("x")...))
			require.NoError(f, tx.Commit(f.Ctx))
			return tx.Wait(f.Within(5 * time.Second))
		}
	},
}

// repeat writes n records, slowly enough that a producer forgets its failures.
func (write keylessWriter) repeat(f *feature.Fixture, n int) {
	f.Helper()
	for i := range n {
		require.NoError(f, write(), "record %d", i)
		virtual.Sleep(20 * time.Millisecond)
	}
}

// awaitDeadMarks waits until a node sees that n members are marked dead.
func awaitDeadMarks(f *feature.Fixture, node *stele.Node, n int) {
	f.Until("the dead marks are as expected", func() bool {
		return len(slices.DeleteFunc(node.Members(), func(m stele.Member) bool { return !m.Liveness.Dead })) == n
	})
}

// partitionsOn returns the partitions whose first replica is on a member.
func partitionsOn(f *feature.Fixture, t stele.Topic, member int) (on []uint32) {
	id := f.Node(member).Status().Node
	for _, p := range t.Partitions {
		if p.Replicas[0].Node == id {
			on = append(on, p.Index)
		}
	}
	require.NotEmpty(f, on)
	return on
}

// requireSpread checks that the partitions of "spread", apart from the avoided ones, have shared n new records
// evenly. before holds the earlier ends of the partitions, and is updated.
func requireSpread(f *feature.Fixture, before []int, n int, avoided ...uint32) {
	f.Helper()
	now := make([]int, len(before))
	for _, r := range f.Read("spread") {
		now[r.Partition]++
	}

	share := float64(n) / float64(len(now)-len(avoided))
	for p := range now {
		if slices.Contains(avoided, uint32(p)) {
			require.Equal(f, before[p], now[p], "partition %d", p)
		} else {
			require.InEpsilon(f, share, now[p]-before[p], 0.3, "from %v to %v", before, now)
		}
	}
	copy(before, now)
}

func TestRecordsWithoutAKeyAvoidDeadNodesAndReturn(t *testing.T) {
	for name, open := range keylessWriters {
		t.Run(name, func(t *testing.T) {
			if name == "Commit" {
				longtest.SkipSlow(t)
			}
			feature.Run(t, 3, func(f *feature.Fixture) {
				offline := partitionsOn(f, f.Create("spread", stele.TopicConfig{Partitions: 6, Replicas: 1}), 2)
				write := open(f, f.Node(0))
				virtual.Sleep(5 * time.Second) // a partition that is still starting would be passed over
				ends := make([]int, 6)
				write.repeat(f, 60)
				requireSpread(f, ends, 60)

				f.Kill(2)
				awaitDeadMarks(f, f.Node(0), 1)
				write.repeat(f, 60)

				f.Restart(2)
				awaitDeadMarks(f, f.Node(0), 0)
				requireSpread(f, ends, 60, offline...)

				write.repeat(f, 60)
				requireSpread(f, ends, 60)
			})
		})
	}
}

func TestRecordsWithoutAKeyAvoidPartitionsWithoutAMajority(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 5, func(f *feature.Fixture) {
		created := f.Create("spread", stele.TopicConfig{Partitions: 10})
		client := f.Connect()
		dead := []stele.NodeID{f.Node(3).Status().Node, f.Node(4).Status().Node}

		var offline []uint32
		for _, p := range created.Partitions {
			lost := 0
			for _, r := range p.Replicas {
				if slices.Contains(dead, r.Node) {
					lost++
				}
			}
			if lost == 2 {
				offline = append(offline, p.Index)
			}
		}
		require.NotEmpty(f, offline)

		f.Kill(3)
		f.Kill(4)
		for _, node := range []*stele.Node{f.Node(0), client} {
			awaitDeadMarks(f, node, 2)
			keylessWriters["Produce"](f, node).repeat(f, 100)
		}

		// A partition that has lost one replica of three still gets its share.
		f.Restart(3)
		f.Restart(4)
		requireSpread(f, make([]int, 10), 200, offline...)
	})
}

func TestRecordsWithAKeyWaitForADeadNode(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		home := partitionsOn(f, f.Create("spread", stele.TopicConfig{Partitions: 6, Replicas: 1}), 2)[0]
		keyed := stele.Record{Key: []byte{0}}
		for stele.PartitionOf(keyed.Key, 6) != home {
			keyed.Key[0]++
		}
		f.Kill(2)
		awaitDeadMarks(f, f.Node(0), 1)

		f.OK(f.Node(0).Accept(f.Ctx, "spread", keyed))
		f.OK(f.Node(0).AcceptTo(f.Ctx, "spread", home, stele.Record{}))
		producer, err := f.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(f, err)
		producer.ProduceAsync(f.Ctx, "spread", keyed, nil)

		f.Restart(2)
		require.NoError(f, producer.Close(f.Ctx))
		require.NoError(f, f.Node(0).FlushIngress(f.Ctx))
		records := f.Read("spread")
		require.Len(f, records, 3)
		for _, r := range records {
			require.Equal(f, home, r.Partition)
		}
	})
}

func TestATransactionKeepsItsPartitionWhenANodeIsMarkedDead(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Create("spread", stele.TopicConfig{Partitions: 6, Replicas: 1})
		transactor, err := f.Node(0).NewTransactor(f.Ctx, stele.TransactorConfig{})
		require.NoError(f, err)

		var open []*stele.Tx
		for i := range 12 {
			open = append(open, transactor.Begin())
			require.NoError(f, open[i].Produce(f.Ctx, "spread", stele.Record{Value: []byte{byte(i)}}))
		}

		f.Kill(2)
		awaitDeadMarks(f, f.Node(0), 1)
		for i, tx := range open {
			require.NoError(f, tx.Produce(f.Ctx, "spread", stele.Record{Value: []byte{byte(i)}}))
			require.NoError(f, tx.Commit(f.Ctx))
		}

		f.Restart(2)
		for _, tx := range open {
			require.NoError(f, tx.Wait(f.Ctx))
		}
		partitions := map[byte][]uint32{}
		for _, r := range f.Read("spread") {
			partitions[r.Value[0]] = append(partitions[r.Value[0]], r.Partition)
		}
		require.Len(f, partitions, len(open))
		for _, of := range partitions {
			require.Equal(f, []uint32{of[0], of[0]}, of)
		}
	})
}

func TestAQueueGetsAllNewJobsWhileANodeIsDead(t *testing.T) {
	for _, name := range []string{"Produce", "Accept"} {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, 3, func(f *feature.Fixture) {
				f.Create("spread", stele.TopicConfig{Partitions: 6, Replicas: 1})
				dead := f.Leader("spread", 1)
				node := f.Node((dead + 1) % 3)
				queue, err := node.CreateQueue(f.Ctx, "spread", "workers", stele.QueueConfig{})
				require.NoError(f, err)

				f.Kill(dead)
				awaitDeadMarks(f, node, 1)
				keylessWriters[name](f, node).repeat(f, 60)

				for done := 0; done < 60; {
					jobs, err := queue.Receive(f.Within(10*time.Second), 60)
					require.NoError(f, err, "after %d jobs", done)
					require.NoError(f, queue.Ack(f.Ctx, jobs...))
					done += len(jobs)
				}
			})
		})
	}
}

// The other members mark a node as dead that a client can still reach.
func TestAWrongDeadMarkFailsNoCall(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 3, func(f *feature.Fixture) {
		avoided := partitionsOn(f, f.Create("spread", stele.TopicConfig{Partitions: 6, Replicas: 1}), 2)
		f.Create("single", stele.TopicConfig{Partitions: 1, Replicas: 1})
		client := f.Connect()
		write := keylessWriters["Produce"](f, client)

		f.Partition(2)
		awaitDeadMarks(f, client, 1)
		write.repeat(f, 60)
		f.Heal()
		requireSpread(f, make([]int, 6), 60, avoided...)
		awaitDeadMarks(f, client, 0)

		// If all partitions seem dead, the records have nowhere else to go.
		f.Partition(f.Leader("single", 0))
		awaitDeadMarks(f, client, 1)
		producer, err := client.NewProducer(stele.ProducerConfig{})
		require.NoError(f, err)
		f.OK(producer.Produce(f.Within(5*time.Second), "single", feature.Words("x")...))
	})
}

// Without a leader, the metadata can neither clear a dead mark nor set one.
func TestAFrozenDeadMarkIsIgnored(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Create("spread", stele.TopicConfig{Partitions: 6, Replicas: 1})
		client := f.Connect()
		write := keylessWriters["Produce"](f, client)

		f.Partition(2)
		awaitDeadMarks(f, client, 1)
		awaitDeadMarks(f, f.Node(0), 1)
		write.repeat(f, 4)
		f.Cut(0, 1)
		virtual.Sleep(15 * time.Second) // until the client knows that there is no leader

		write.repeat(f, 60)
		for range 60 {
			f.OK(f.Node(0).Accept(f.Ctx, "spread", feature.Words("x")...))
		}

		f.Heal()
		require.NoError(f, f.Node(0).FlushIngress(f.Ctx))
		requireSpread(f, make([]int, 6), 124)
	})
}
