package outbox_test

import (
	"context"
	"fmt"
	"io/fs"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/internal/deliver/spool"
)

// Property: F1
func TestAcceptWhileCutOff(t *testing.T) {
	run(t, 3, func(f *fixture) {
		f.Partition(0)
		d := f.accept("b", "1 2")
		f.ErrorIs(d.Wait(f.within(time.Second)), context.DeadlineExceeded)
		f.accept("a", "1 2 3 4")
		f.Restart(0)
		f.accept("b", "3")
		f.ok(f.node().Accept(f.ctx, "b", padded("4", 300<<10)))
		_, err := f.node().Accept(f.ctx, "b", words("full")...)
		f.ErrorIs(err, stele.ErrBacklogFull)
		f.accept("in", "room")
		_, err = f.node().Accept(f.within(time.Second), "unknown", words("x")...)
		f.ErrorIs(err, stele.ErrRetry)
		f.Heal()
		f.NoError(f.node().FlushIngress(f.ctx))
		f.Restart(0) // before it has recorded the delivery
		f.NoError(f.node().FlushIngress(f.ctx))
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
		f.NoError(other.DeleteTopic(f.ctx, "a", stele.WithGrace(time.Hour)))
		f.NoError(other.DeleteTopic(f.ctx, "in"))
		f.ok(other.CreateTopic(f.ctx, "in", stele.TopicConfig{}))
		f.Heal()
		f.ErrorIs(dead.Wait(f.ctx), stele.ErrTopicDeleted)
		f.ErrorIs(f.node().FlushIngress(f.within(12*time.Second)), context.DeadlineExceeded) // outlasts a lost request

		f.Kill(0)
		f.ok(other.UndeleteTopic(f.ctx, "a"))
		f.NoError(other.DeleteTopic(f.ctx, "b"))
		f.ok(other.CreateTopic(f.ctx, "b", stele.TopicConfig{}))
		f.Restart(0)
		f.accept("b", "kept")
		f.NoError(f.node().FlushIngress(f.ctx))
		f.requireOutput("kept")
		f.Empty(f.read("in"))
	})
}

// Property: F5
func TestDecommissionWaitsForTheBacklog(t *testing.T) {
	longtest.Skip(t)
	var last stele.Config
	run(t, 3, func(f *fixture) {
		leaving := f.Node(f.Add())
		f.Partition(3)
		f.ok(leaving.Accept(f.ctx, "a", words("1")...))
		f.NoError(f.node().DeleteTopic(f.ctx, "a", stele.WithGrace(time.Hour)))
		f.Heal()
		d, err := f.node().Decommission(f.ctx, "node-3", stele.DecommissionOptions{})
		f.NoError(err)
		f.ErrorIs(d.Wait(f.within(30*time.Second)), context.DeadlineExceeded)
		f.ok(last.FS.Stat(last.Dir + "/ingress/DRAINING"))
		_, err = leaving.Accept(f.ctx, "b", words("late")...)
		f.ErrorIs(err, stele.ErrDraining)
		f.ok(f.node().UndeleteTopic(f.ctx, "a"))
		f.NoError(d.Wait(f.ctx))
		f.Equal("1", f.read("a"))
	}, func(cfg *stele.Config) { cfg.NoRebalance = true; last = *cfg })
}

func TestDrainedNodeDistrustsItsMetadata(t *testing.T) {
	var last stele.Config // of node 0
	run(t, 3, func(f *fixture) {
		_, err := last.FS.Stat(last.Dir + "/ingress")
		f.ErrorIs(err, fs.ErrNotExist, "unused ingress has no files")
		f.ok(spool.Create(last.FS, last.Dir+"/ingress/DRAINING"))
		f.Partition(0)
		f.Restart(0)
		_, err = f.node().Accept(f.ctx, "a", words("x")...)
		f.ErrorIs(err, stele.ErrDraining)
		f.Heal()
		f.await(func() bool { _, err := last.FS.Stat(last.Dir + "/ingress/DRAINING"); return err != nil })
		f.NoError(f.accept("a", "1").Wait(f.ctx))
	}, func(cfg *stele.Config) { last = *cfg })
}

func TestConcurrentAcceptsKeepKeysInOrder(t *testing.T) {
	run(t, 1, func(f *fixture) {
		f.create("keyed", stele.TopicConfig{Partitions: 4})
		var writers sync.WaitGroup
		for key := range byte(8) {
			writers.Go(func() {
				for i := range 30 {
					_, err := f.node().Accept(f.ctx, "keyed", stele.Record{Key: []byte{key}, Value: fmt.Append(nil, i), Timestamp: time.UnixMilli(int64(i))})
					assert.NoError(t, err)
				}
			})
		}
		writers.Wait()
		f.NoError(f.node().FlushIngress(f.ctx))
		reader, err := f.node().NewTopicReader(f.ctx, stele.TopicReaderConfig{Topics: []string{"keyed"}, StopAtEnd: true})
		f.NoError(err)
		defer reader.Close()
		var next [8]int64
		for r, err := range reader.Records(f.ctx) {
			f.NoError(err)
			f.Equal(stele.PartitionOf(r.Key, 4), r.Partition)
			f.Equal(fmt.Sprint(next[r.Key[0]]), string(r.Value))
			f.Equal(next[r.Key[0]], r.Timestamp.UnixMilli())
			next[r.Key[0]]++
		}
		f.Equal([8]int64{30, 30, 30, 30, 30, 30, 30, 30}, next)
	})
}
