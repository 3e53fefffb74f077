//go:build integration

package clustertest

import (
	"fmt"
	"testing"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// strand creates a topic and returns its partitions that are then cut off with node 3.
func (f *fixture) strand(name string, partitions uint32) (lost, available []uint32) {
	f.Create(name, stele.TopicConfig{Partitions: partitions, Replicas: 1})
	for p := range partitions {
		if f.Leader(name, p) == 3 {
			lost = append(lost, p)
		} else {
			available = append(available, p)
		}
	}
	f.GreaterOrEqual(len(lost), 8)
	return lost, available
}

func TestUnavailableTopicLeavesBacklogForOthers(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 3, func(f *fixture) {
		tr := f.transactor(stele.TransactorConfig{})
		f.WaitReady(f.Add())
		lost, available := f.strand("stuck", 24)
		f.Partition(3)

		for name, way := range map[string]struct {
			size  int
			write func(topic string, partition uint32, r stele.Record) error
		}{
			"Commit": {500 << 10, func(topic string, partition uint32, r stele.Record) error {
				tx := tr.Begin()
				defer tx.Abort()
				f.NoError(tx.ProduceTo(f.Ctx, topic, partition, r))
				return tx.Commit(f.Ctx)
			}},
			"Accept": {30 << 10, func(topic string, partition uint32, r stele.Record) error {
				_, err := f.Current().AcceptTo(f.Ctx, topic, partition, r)
				return err
			}},
		} {
			var err error
			for i := 0; err == nil; i++ {
				err = way.write("stuck", lost[i%len(lost)], feature.Padded("x", way.size))
			}
			f.ErrorIs(err, stele.ErrBacklogFull, name)
			f.ErrorContains(err, `"stuck"`, name)
			f.NoError(way.write("a", 0, feature.Padded("1", 4*way.size)), name)
			f.NoError(way.write("stuck", available[0], feature.Words("1")[0]), name)
			for range 5 {
				time.Sleep(time.Second) // for the delivery
				f.NoError(way.write("stuck", available[0], feature.Padded("1", way.size)), name)
			}
			f.ErrorIs(way.write("stuck", lost[len(lost)-1], feature.Padded("x", way.size)), stele.ErrBacklogFull, name)
		}
		mixed := tr.Begin()
		for _, name := range []string{"in", "a", "b"} {
			f.NoError(mixed.Produce(f.Ctx, name, feature.Words("x")...))
		}
		f.NoError(mixed.ProduceTo(f.Ctx, "stuck", lost[0], feature.Words("x")...))
		f.ErrorContains(mixed.Commit(f.Ctx), fmt.Sprintf(`no room for partition %d of topic "stuck"`, lost[0]))
		mixed.Abort()
		largest := tr.Begin()
		f.NoError(largest.Produce(f.Ctx, "b", feature.Padded("1", stele.MaxTxSize-100)))
		f.finish(largest)
		f.Until("the records have arrived", func() bool { return f.Text("a") == "1 1" })
	}, func(cfg *stele.Config) { cfg.NoRebalance = true })
}

func TestUnreachableChildDelaysNoOtherTopic(t *testing.T) {
	run(t, 3, func(f *fixture) {
		f.Create("parent", stele.TopicConfig{Partitions: 32, Replicas: 1})
		f.NoError(f.Current().Attach(f.Ctx, "a", "b", stele.AttachConfig{}))
		f.WaitReady(f.Add())
		lost, _ := f.strand("child", 32)
		f.NoError(f.Current().Attach(f.Ctx, "parent", "child", stele.AttachConfig{}))
		p, err := f.Current().NewProducer(stele.ProducerConfig{})
		f.NoError(err)
		time.Sleep(time.Second)
		f.Partition(3)

		for _, partition := range lost {
			f.OK(p.ProduceTo(f.Ctx, "parent", partition, feature.Padded("x", 900_000)))
		}
		f.OK(p.Produce(f.Ctx, "a", feature.Padded("1", 900_000)))
		time.Sleep(500 * time.Millisecond)
		f.Equal("1", f.Text("b"))
	}, func(cfg *stele.Config) { cfg.NoRebalance, cfg.MemoryBytes = true, 128<<20 })
}
