package ingress_test

import (
	"context"
	"fmt"
	"io/fs"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/ingress/spool"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// Property: F1
func TestAcceptWhileCutOff(t *testing.T) {
	run(t, 3, func(f *fixture) {
		f.Partition(0)
		d := f.accept("b", "1 2")
		f.ErrorIs(d.Wait(f.Within(time.Second)), context.DeadlineExceeded)
		f.accept("a", "1 2 3 4")
		f.Restart(0)
		f.accept("b", "3")
		f.OK(f.Current().Accept(f.Ctx, "b", feature.Padded("4", 300<<10)))
		_, err := f.Current().Accept(f.Ctx, "b", feature.Words("full")...)
		f.ErrorIs(err, stele.ErrBacklogFull)
		f.accept("in", "room")
		_, err = f.Current().Accept(f.Within(time.Second), "unknown", feature.Words("x")...)
		f.ErrorIs(err, stele.ErrRetry)
		f.Heal()
		f.NoError(f.Current().FlushIngress(f.Ctx))
		f.Restart(0) // before it has recorded the delivery
		f.NoError(f.Current().FlushIngress(f.Ctx))
		f.requireOutput("1 2 3 4")
	})
}

// The node restarts with metadata in which one topic is deleted, which has since
// returned, and another exists, which has since been replaced.
//
// Property: X6
func TestDispatcherWithOldMetadataDiscardsNothing(t *testing.T) {
	run(t, 3, func(f *fixture) {
		other := f.Node(1)
		f.Partition(0)
		f.accept("a", "kept")
		dead := f.accept("in", "dead")
		time.Sleep(2 * time.Second)
		f.NoError(other.DeleteTopic(f.Ctx, "a", stele.WithGrace(time.Hour)))
		f.NoError(other.DeleteTopic(f.Ctx, "in"))
		f.OK(other.CreateTopic(f.Ctx, "in", stele.TopicConfig{}))
		f.Heal()
		f.ErrorIs(dead.Wait(f.Ctx), stele.ErrTopicDeleted)
		f.ErrorIs(f.Current().FlushIngress(f.Within(12*time.Second)), context.DeadlineExceeded) // outlasts a lost request

		f.Kill(0)
		f.OK(other.UndeleteTopic(f.Ctx, "a"))
		f.NoError(other.DeleteTopic(f.Ctx, "b"))
		f.OK(other.CreateTopic(f.Ctx, "b", stele.TopicConfig{}))
		f.Restart(0)
		f.accept("b", "kept")
		f.NoError(f.Current().FlushIngress(f.Ctx))
		f.requireOutput("kept")
		f.Empty(f.Text("in"))
	})
}

// Property: F5
func TestDecommissionWaitsForTheBacklog(t *testing.T) {
	longtest.Skip(t)
	var last stele.Config
	run(t, 3, func(f *fixture) {
		leaving := f.Node(f.Add())
		f.Partition(3)
		f.OK(leaving.Accept(f.Ctx, "a", feature.Words("1")...))
		f.NoError(f.Current().DeleteTopic(f.Ctx, "a", stele.WithGrace(time.Hour)))
		f.Heal()
		d, err := f.Current().Decommission(f.Ctx, "node-3", stele.DecommissionOptions{})
		f.NoError(err)
		f.ErrorIs(d.Wait(f.Within(30*time.Second)), context.DeadlineExceeded)
		f.OK(last.FS.Stat(last.Dir + "/ingress/DRAINING"))
		_, err = leaving.Accept(f.Ctx, "b", feature.Words("late")...)
		f.ErrorIs(err, stele.ErrDraining)
		f.OK(f.Current().UndeleteTopic(f.Ctx, "a"))
		f.NoError(d.Wait(f.Ctx))
		f.Equal("1", f.Text("a"))
	}, func(cfg *stele.Config) { cfg.NoRebalance = true; last = *cfg })
}

func TestDrainedNodeDistrustsItsMetadata(t *testing.T) {
	var last stele.Config // of node 0
	run(t, 3, func(f *fixture) {
		_, err := last.FS.Stat(last.Dir + "/ingress")
		f.ErrorIs(err, fs.ErrNotExist, "unused ingress has no files")
		f.OK(spool.Create(last.FS, last.Dir+"/ingress/DRAINING"))
		f.Partition(0)
		f.Restart(0)
		_, err = f.Current().Accept(f.Ctx, "a", feature.Words("x")...)
		f.ErrorIs(err, stele.ErrDraining)
		f.Heal()
		f.Until("the marker is gone", func() bool { _, err := last.FS.Stat(last.Dir + "/ingress/DRAINING"); return err != nil })
		f.NoError(f.accept("a", "1").Wait(f.Ctx))
	}, func(cfg *stele.Config) { last = *cfg })
}

func TestConcurrentAcceptsKeepKeysInOrder(t *testing.T) {
	run(t, 1, func(f *fixture) {
		f.Create("keyed", stele.TopicConfig{Partitions: 4})
		var writers sync.WaitGroup
		for key := range byte(8) {
			writers.Go(func() {
				for i := range 30 {
					_, err := f.Current().Accept(f.Ctx, "keyed", stele.Record{Key: []byte{key}, Value: fmt.Append(nil, i), Timestamp: time.UnixMilli(int64(i))})
					assert.NoError(t, err)
				}
			})
		}
		writers.Wait()
		f.NoError(f.Current().FlushIngress(f.Ctx))
		reader, err := f.Current().NewTopicReader(f.Ctx, stele.TopicReaderConfig{Topics: []string{"keyed"}, StopAtEnd: true})
		f.NoError(err)
		defer reader.Close()
		var next [8]int64
		for r, err := range reader.Records(f.Ctx) {
			f.NoError(err)
			f.Equal(stele.PartitionOf(r.Key, 4), r.Partition)
			f.Equal(fmt.Sprint(next[r.Key[0]]), string(r.Value))
			f.Equal(next[r.Key[0]], r.Timestamp.UnixMilli())
			next[r.Key[0]]++
		}
		f.Equal([8]int64{30, 30, 30, 30, 30, 30, 30, 30}, next)
	})
}
