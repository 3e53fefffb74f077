package producer_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// The key hashes match those published by other Kafka clients.
func TestKeysGoWhereKafkaPutsThem(t *testing.T) {
	for key, hash := range map[string]int32{
		"21": -973932308, "foobar": -790332482, "a-little-bit-long-string": -985981536,
		"a-little-bit-longer-string": -1486304829, "lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8": -58897971, "abc": 479470107,
	} {
		for _, n := range []uint32{1, 2, 7, 128} {
			require.Equal(t, uint32(hash)&0x7fffffff%n, topic.PartitionOf([]byte(key), n), "%s of %d", key, n)
		}
		require.Zero(t, topic.PartitionOf([]byte(key), 0), key)
	}
}

func TestRecordsOfOneCallGoToTheirPartitions(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 5)
		p := rig.NewProducer(t, c.Node(2), topic.ProducerConfig{MaxBatchBytes: 1 << 10, Codec: topic.CodecS2})
		var records []topic.Record
		for i := range 200 {
			r := topic.Record{Value: fmt.Append(nil, "value ", i)}
			if i%3 > 0 {
				r.Key = fmt.Append(nil, "key ", i%20)
			}
			records = append(records, r)
		}
		positions, err := p.Produce(t.Context(), "orders", records...)
		require.NoError(t, err)
		require.Len(t, positions, len(records))
		var all [5][]string
		for i := range all {
			all[i] = c.Node(1).Dump("orders", uint32(i))
		}
		keyless := map[uint32]bool{}
		last := map[uint32]storage.Offset{}
		for i, at := range positions {
			require.Equal(t, string(records[i].Value), all[at.Partition][at.Offset])
			if records[i].Key != nil {
				require.Equal(t, topic.PartitionOf(records[i].Key, 5), at.Partition)
			} else {
				keyless[at.Partition] = true
			}
			if before, ok := last[at.Partition]; ok {
				require.Greater(t, at.Offset, before)
			}
			last[at.Partition] = at.Offset
		}
		require.Len(t, keyless, 1)
		_, err = p.ProduceTo(t.Context(), "orders", 5, rig.Record("x"))
		var none *topic.NoPartitionError
		require.ErrorAs(t, err, &none)
		_, err = p.Produce(t.Context(), "orders", rig.Record("fits"), topic.Record{Value: make([]byte, topic.MaxRecordSize+1)})
		var large *topic.TooLargeError
		require.ErrorAs(t, err, &large)
		require.ErrorIs(t, err, raftlog.ErrRefused)
		at, err := p.Produce(t.Context(), "orders", topic.Record{Value: make([]byte, 3<<20)})
		require.NoError(t, err)
		require.Len(t, at, 1)
	})
}

func TestCallsShareBatches(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		for _, n := range c.Running() {
			p := rig.NewProducer(t, n, topic.ProducerConfig{})
			_, err := p.Produce(t.Context(), "orders", rig.Record("first"))
			require.NoError(t, err)
			before := n.Topics.Stats()
			var work sync.WaitGroup
			for i := range 400 {
				work.Go(func() {
					_, err := p.Produce(t.Context(), "orders", rig.Record(fmt.Sprint(i)))
					require.NoError(t, err)
				})
			}
			work.Wait()
			after := n.Topics.Stats()
			require.Equal(t, uint64(400), after.Records-before.Records)
			require.LessOrEqual(t, after.Batches-before.Batches, uint64(12))
		}
	})
}

// Property: M2
func TestKeylessRecordsAvoidPartitionsWithoutLeader(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 3, 1)
		c.Config = func(cfg *topic.Config) { cfg.CallTimeout = time.Second }
		c.StartAll()
		// One replica each, so that a partition goes with its node.
		_, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Partitions: 3, Replicas: 1})
		require.NoError(t, err)
		lost := c.Leader("orders", 0)
		n := c.Running()[int(lost.ID)%3]
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		for range 6 {
			_, err := p.Produce(t.Context(), "orders", rig.Record("before"))
			require.NoError(t, err)
		}
		c.Crash(lost.ID, simfs.Strict)
		begun := time.Now()
		_, err = p.Produce(t.Context(), "orders", topic.Record{Key: rig.KeyFor(0, 3)})
		var noLeader *topic.NoLeaderError
		require.ErrorAs(t, err, &noLeader)
		require.Equal(t, rig.At("orders", 0), noLeader.TopicPartition)
		rig.OneOutcome(t, err)
		require.ErrorIs(t, err, raftlog.ErrRetry)
		require.Less(t, time.Since(begun), 2*time.Second)
		go p.Produce(t.Context(), "orders", topic.Record{Key: rig.KeyFor(0, 3)}) // keeps retrying
		rig.Pass(50 * time.Millisecond)
		for range 20 {
			begun := time.Now()
			at, err := p.Produce(t.Context(), "orders", rig.Record("after"))
			require.NoError(t, err)
			require.NotZero(t, at[0].Partition)
			require.Less(t, time.Since(begun), 200*time.Millisecond)
		}
		c.Start(lost.ID)
		c.Leader("orders", 0)
		at, err := p.Produce(t.Context(), "orders", topic.Record{Key: rig.KeyFor(0, 3)})
		require.NoError(t, err)
		require.Equal(t, uint32(0), at[0].Partition)
	})
}

// Property: P4
func TestLostResponsesCauseNoDuplicates(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 3, 1)
		c.Config = func(cfg *topic.Config) { cfg.CallTimeout = 300 * time.Millisecond }
		c.StartAll()
		c.Create("orders", 1)
		leader := c.Leader("orders", 0)
		n := c.Running()[int(leader.ID)%3]
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		_, err := p.Produce(t.Context(), "orders", rig.Record("0"))
		require.NoError(t, err)
		c.SetLoss(0.3)
		want := []string{"0"}
		for i := 1; i < 60; i++ {
			at, err := p.Produce(t.Context(), "orders", rig.Record(fmt.Sprint(i)))
			require.NoError(t, err)
			require.Equal(t, storage.Offset(i), at[0].Offset)
			want = append(want, fmt.Sprint(i))
		}
		require.NotZero(t, n.Topics.Stats().Retries)
		c.SetLoss(0)
		require.Equal(t, want, n.Dump("orders", 0))
	})
}

func TestNewerProducersOfANameFenceOlderOnes(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 2)
		old := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{Name: "biller"})
		_, err := old.ProduceTo(t.Context(), "orders", 0, rig.Record("1"))
		require.NoError(t, err)
		now := rig.NewProducer(t, c.Node(2), topic.ProducerConfig{Name: "biller"})
		_, err = now.ProduceTo(t.Context(), "orders", 0, rig.Record("2"))
		require.NoError(t, err)
		_, err = old.ProduceTo(t.Context(), "orders", 0, rig.Record("3"))
		var fenced *topic.FencedError
		require.ErrorAs(t, err, &fenced)
		rig.OneOutcome(t, err)
		_, err = old.ProduceTo(t.Context(), "orders", 1, rig.Record("4"))
		require.ErrorAs(t, err, &fenced)
		require.Equal(t, []string{"1", "2"}, c.Node(3).Dump("orders", 0))
		require.Empty(t, c.Node(3).Dump("orders", 1))
		_, err = c.Node(1).Topics.NewProducer(topic.ProducerConfig{Name: "x", Anonymous: true})
		require.ErrorIs(t, err, raftlog.ErrRefused)
	})
}

func TestProducersSurviveBeingForgotten(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 1, 1)
		late := &rig.LateClock{Clock: clock.System()}
		c.Config = func(cfg *topic.Config) { cfg.Clock = late }
		c.StartAll()
		c.Create("orders", 1)
		for _, name := range []string{"", "biller"} {
			p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{Name: name})
			other := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
			_, err := p.Produce(t.Context(), "orders", rig.Record("before"))
			require.NoError(t, err)
			late.By.Add(int64(topic.ProducerExpiry + time.Hour))
			rig.Pass(15 * time.Second) // the cluster time follows the clocks
			_, err = other.Produce(t.Context(), "orders", rig.Record("later"))
			require.NoError(t, err)
			_, err = p.Produce(t.Context(), "orders", rig.Record("after"))
			require.NoError(t, err)
		}
		require.Equal(t, []string{"before", "later", "after", "before", "later", "after"}, c.Node(1).Dump("orders", 0))
	})
}

func TestAnonymousProducersAreNotRepeated(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 3, 1)
		c.Config = func(cfg *topic.Config) { cfg.CallTimeout = 300 * time.Millisecond }
		c.StartAll()
		c.Create("orders", 1)
		leader := c.Leader("orders", 0)
		n := c.Running()[int(leader.ID)%3]
		p := rig.NewProducer(t, n, topic.ProducerConfig{Anonymous: true})
		c.SetLoss(0.3)
		checked, maybe := map[string]bool{}, 0
		for i := range 60 {
			_, err := p.Produce(t.Context(), "orders", rig.Record(fmt.Sprint(i)))
			if err != nil {
				require.ErrorIs(t, err, raftlog.ErrOutcomeUnknown)
				rig.OneOutcome(t, err)
				maybe++
				continue
			}
			checked[fmt.Sprint(i)] = true
		}
		c.SetLoss(0)
		require.NotZero(t, maybe)
		seen := map[string]bool{}
		for _, v := range n.Dump("orders", 0) {
			require.False(t, seen[v])
			seen[v] = true
			delete(checked, v)
		}
		require.Empty(t, checked)
	})
}

func TestCloseFlushes(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		var acked sync.WaitGroup
		for i := range 100 {
			acked.Add(1)
			p.ProduceAsync(t.Context(), "orders", rig.Record(fmt.Sprint(i)), func(at topic.Position, err error) {
				defer acked.Done()
				require.NoError(t, err)
				require.Equal(t, storage.Offset(i), at.Offset)
			})
		}
		require.NoError(t, p.Close(t.Context()))
		acked.Wait()
		_, err := p.Produce(t.Context(), "orders", rig.Record("late"))
		require.ErrorIs(t, err, topic.ErrClosed)
		rig.OneOutcome(t, err)
		require.Len(t, c.Node(2).Dump("orders", 0), 100)

		// Without a quorum, the call ends with its context's error.
		p = rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		c.Isolate(1, true)
		rig.Pass(3 * time.Second)
		failed := make(chan error, 1)
		p.ProduceAsync(t.Context(), "orders", rig.Record("never"), func(_ topic.Position, err error) { failed <- err })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, p.Close(ctx), context.DeadlineExceeded)
		err = <-failed
		require.ErrorIs(t, err, topic.ErrClosed)
		rig.OneOutcome(t, err)
		c.Isolate(1, false)
	})
}

func TestAFullBufferHoldsCallsBack(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{MaxBufferedBytes: 1 << 10})
		c.Isolate(1, true)
		rig.Pass(3 * time.Second)
		answered := make(chan error, 1)
		p.ProduceAsync(t.Context(), "orders", topic.Record{Value: make([]byte, 900)}, func(_ topic.Position, err error) { answered <- err })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := p.Produce(ctx, "orders", topic.Record{Value: make([]byte, 900)})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, raftlog.ErrRetry)
		c.Isolate(1, false)
		require.NoError(t, <-answered)
		_, err = p.Produce(t.Context(), "orders", topic.Record{Value: make([]byte, 900)})
		require.NoError(t, err)
	})
}

// A canceled call withdraws its unsent records. Records already sent have an unknown outcome.
func TestGivingUp(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		leader := c.Leader("orders", 0)
		p := rig.NewProducer(t, leader, topic.ProducerConfig{MaxInFlight: 1})
		_, err := p.Produce(t.Context(), "orders", rig.Record("first"))
		require.NoError(t, err)
		c.Isolate(leader.ID, true)
		results := make(chan error, 2)
		for i := range 2 {
			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			defer cancel()
			go func() {
				_, err := p.Produce(ctx, "orders", rig.Record(fmt.Sprint("given up ", i)))
				results <- err
			}()
			synctest.Wait()
		}
		var unknown, retry int
		for range 2 {
			err := <-results
			require.ErrorIs(t, err, context.DeadlineExceeded)
			rig.OneOutcome(t, err)
			if errors.Is(err, raftlog.ErrRetry) {
				retry++
			} else {
				unknown++
			}
		}
		require.Equal(t, 1, unknown)
		require.Equal(t, 1, retry)
		c.Isolate(leader.ID, false)
		_, err = p.Produce(t.Context(), "orders", rig.Record("last"))
		require.NoError(t, err)
		got := c.Running()[0].Dump("orders", 0)
		require.NotContains(t, got, "given up 1")
		require.Equal(t, "last", got[len(got)-1])
	})
}

// A nil callback is allowed, and a panicking one affects nothing else.
func TestCallbacks(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.ErrorLevel)
		c := rig.New(t, 3, 1)
		c.Config = func(cfg *topic.Config) { cfg.Logger = zap.New(core) }
		c.StartAll()
		c.Create("orders", 1)
		leader := c.Leader("orders", 0)
		for _, n := range c.Running() {
			p := rig.NewProducer(t, n, topic.ProducerConfig{})
			p.ProduceAsync(t.Context(), "orders", rig.Record("ignored"), nil)
			p.ProduceAsync(t.Context(), "nothing", rig.Record("ignored"), nil)
			for _, name := range []string{"orders", "nothing"} {
				checked := make(chan error, 1)
				p.ProduceAsync(t.Context(), name, rig.Record("panics"), func(_ topic.Position, err error) {
					checked <- err
					panic("in the host's callback")
				})
				require.Equal(t, name == "orders", <-checked == nil)
			}
			synctest.Wait()
			_, err := p.Produce(t.Context(), "orders", rig.Record("after"))
			require.NoError(t, err)
			require.ErrorIs(t, p.Close(t.Context()), metastore.ErrTopicNotFound)
		}
		require.Equal(t, 6, logs.Len())
		for _, l := range logs.All() {
			require.Equal(t, "in the host's callback", l.ContextMap()["panic"])
			require.Contains(t, l.ContextMap()["stack"], "producer_test.go")
		}
		require.True(t, leader == c.Leader("orders", 0))
		require.Len(t, leader.Dump("orders", 0), 9)
	})
}
