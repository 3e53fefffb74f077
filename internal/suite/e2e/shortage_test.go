//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// waitHealthy waits until member i is ready and all its replicas have caught up.
func waitHealthy(c *testcluster.Cluster, i int) {
	c.T.Helper()
	c.Eventually(func() bool {
		local, remote := c.Node(i).Status(), c.Node((i+1)%c.Size()).Status()
		require.NotEqual(c.T, stele.Failed, local.Readiness.Code, local.Readiness.Reason)
		if local.Readiness != (stele.Readiness{Code: stele.Ready}) || len(local.Partitions) != len(remote.Partitions) {
			return false
		}
		for k, p := range local.Partitions {
			if p.Err != nil || !p.Readable || p.HighWatermark < remote.Partitions[k].HighWatermark {
				return false
			}
		}
		return true
	}, "the node is healthy")
}

func smallSegments(cfg *stele.Config) { cfg.SegmentBytes = 4 << 10 }

func TestDescriptorShortageHeals(t *testing.T) {
	longtest.SkipSlow(t)
	for name, part := range map[string]string{
		"everywhere": "/", "rotation": ".journal", "journal directory": "/journal", "partitions": "/topics",
	} {
		t.Run(name, func(t *testing.T) {
			testcluster.Run(t, testcluster.Options{Seed: 1, Config: smallSegments}, func(c *testcluster.Cluster) {
				c.StartAll()
				mustCreate(c, 0, "orders", 2)
				l := c.NewLedger("orders")
				load := l.StartLoad(1, 2, 50*time.Millisecond)
				i, _ := leadsOne(c, "orders")
				c.Eventually(testcluster.ExhaustDescriptors(c.Member(i).FS, part), "an open fails")
				within(c, func() bool { return c.Node(i).Readiness().Code == stele.DiskStalled }, "the node is not ready")
				require.Contains(c.T, c.Node(i).Readiness().Reason, syscall.EMFILE.Error())
				requireWritesSucceed(c, l, "the other nodes serve")
				c.Member(i).FS.SetHook(nil)
				load.Stop()
				waitHealthy(c, i)
				c.PowerLossAll()
				c.StartAll()
				l.Verify(i)
			})
		})
	}
}

func TestDescriptorShortageWhileForming(t *testing.T) {
	for _, part := range []string{"IDENTITY", "meta", "meta/db", "meta/log"} {
		for i := range 2 {
			testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
				c.T.Logf("member %d, %s", i, part)
				c.Start(0)
				c.Start(1)
				hit := testcluster.ExhaustDescriptors(c.Member(i).FS, part)
				c.Start(2)
				c.Eventually(hit, "an open fails")
				c.Sleep(2 * time.Second)
				require.NotEqual(c.T, stele.Failed, c.Node(i).Readiness().Code)
				c.Member(i).FS.SetHook(nil)
				c.WaitReady()
			})
		}
	}
}

func TestCloseAndOpenDuringDescriptorShortage(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: smallSegments}, func(c *testcluster.Cluster) {
		c.StartAll()
		_, err := c.Node(0).CreateTopic(c.T.Context(), "orders", stele.TopicConfig{Partitions: 1, Replicas: 1})
		require.NoError(c.T, err)
		l := c.NewLedger("orders")
		load := l.StartLoad(1, 1, 10*time.Millisecond)
		requireWritesSucceed(c, l, "records are written")
		c.Eventually(testcluster.ExhaustDescriptors(c.Member(0).FS, "/"), "an open fails")
		if err := c.Node(0).Close(context.Background()); err != nil {
			require.ErrorIs(c.T, err, syscall.EMFILE)
		}
		load.Stop()
		err = c.Open(0)
		require.ErrorIs(c.T, err, syscall.EMFILE)
		require.Equal(c.T, stele.OutcomeRetry, stele.OutcomeOf(err))
		c.Member(0).FS.SetHook(nil)
		c.Start(0)
		c.WaitReady()
		l.Verify(0)
	})
}

func TestFullDiskWithoutReserveHeals(t *testing.T) {
	config := func(cfg *stele.Config) { cfg.DiskReserve = -1 }
	testcluster.Run(t, testcluster.Options{Config: config}, func(c *testcluster.Cluster) {
		c.StartAll()
		mustCreate(c, 0, "orders", 2)
		l := c.NewLedger("orders")
		load := l.StartLoad(1, 2, 50*time.Millisecond)
		c.Member(0).FS.SetSize(1)
		within(c, func() bool { return c.Node(0).Readiness().Code == stele.DiskStalled }, "the node is not ready")
		require.Contains(c.T, c.Node(0).Readiness().Reason, syscall.ENOSPC.Error())
		c.Member(0).FS.SetSize(0)
		load.Stop()
		waitHealthy(c, 0)
		l.Verify(0)
	})
}

func TestCatchUpLargerThanFreeSpace(t *testing.T) {
	config := func(cfg *stele.Config) { cfg.DiskReserve = 4 << 20 }
	testcluster.Run(t, testcluster.Options{Config: config}, func(c *testcluster.Cluster) {
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		c.Sleep(time.Second)
		c.Isolate(2)
		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(c.T, err)
		for range 96 {
			_, err := p.Produce(c.T.Context(), "orders", stele.Record{Value: make([]byte, 64<<10)})
			require.NoError(c.T, err)
		}
		fill(c, 2, 1<<20)
		c.Eventually(func() bool { return c.Node(2).Status().Disk.Full }, "the disk is full")
		c.Rejoin(2)
		c.Sleep(5 * time.Second)
		r := c.Node(2).Readiness()
		require.True(c.T, r.Ready(), "catch-up pauses before the reserve is gone: %v", r)
		require.NoError(c.T, c.Node(2).Status().Partitions[0].Err)
		mustCreate(c, 0, "more", 1)
		within(c, func() bool { return len(c.Node(2).Status().Partitions) == 2 }, "metadata is still replicated")
		c.Member(2).FS.SetSize(0)
		waitHealthy(c, 2)
	})
}

func TestFailedReplicaIsRebuilt(t *testing.T) {
	longtest.SkipSlow(t)
	for name, tc := range map[string]struct {
		nodes int
		op    simfs.OpKind
	}{
		"write": {3, simfs.OpWrite}, "sync": {3, simfs.OpSync},
		"write to the only replica": {1, simfs.OpWrite}, "sync of the only replica": {1, simfs.OpSync},
	} {
		t.Run(name, func(t *testing.T) {
			testcluster.Run(t, testcluster.Options{Nodes: tc.nodes, Config: smallSegments}, func(c *testcluster.Cluster) {
				c.StartAll()
				_, err := c.Node(0).CreateTopic(c.T.Context(), "orders", stele.TopicConfig{Partitions: 1, Replicas: uint32(tc.nodes)})
				require.NoError(c.T, err)
				l := c.NewLedger("orders")
				load := l.StartLoadOn(0, 1, 1, 30*time.Millisecond)
				requireWritesSucceed(c, l, "records are written")
				c.Member(0).FS.SetHook(func(op simfs.Op) error {
					if op.Kind == tc.op && strings.Contains(op.Path, "/topics/") {
						return syscall.EIO
					}
					return nil
				})
				c.Eventually(func() bool { return c.Node(0).Status().Partitions[0].Err != nil }, "the replica fails")
				during := c.Node(0).Readiness()
				c.Sleep(3 * time.Second)
				c.Member(0).FS.SetHook(nil)
				load.Stop()
				waitHealthy(c, 0)
				require.Contains(c.T, during.Reason, "orders/0")
				require.Contains(c.T, during.Reason, syscall.EIO.Error())
				load = l.StartLoadOn(0, 1, 1, time.Millisecond)
				for range 3 { // enough for checkpoints to release the old journal files
					requireWritesSucceed(c, l, "records are written again")
				}
				load.Stop()
				c.PowerLossAll()
				c.StartAll()
				l.Verify(0)
			})
		})
	}
}

// After a restart no segment is open, so reads and the first write need descriptors.
func TestCallsOutlastDescriptorShortage(t *testing.T) {
	config := func(cfg *stele.Config) { cfg.MaxOpenFiles = 8 }
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: config}, func(c *testcluster.Cluster) {
		produce := func(topic string) {
			p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
			require.NoError(c.T, err)
			_, err = p.Produce(c.T.Context(), topic, stele.Record{Value: make([]byte, 70<<10)})
			require.NoError(c.T, err)
		}
		create := func(topic string) {
			_, err := c.Node(0).CreateTopic(c.T.Context(), topic, stele.TopicConfig{Partitions: 1, Replicas: 1})
			require.NoError(c.T, err)
			produce(topic)
		}
		c.StartAll()
		create("orders")
		for _, call := range []func(){
			func() { produce("orders") },
			func() { require.Len(c.T, c.ReadAll(c.T.Context(), 0, stele.TopicPartition{Topic: "orders"}), 2) },
			func() { create("more") },
		} {
			c.Sleep(time.Second)
			c.Close(0)
			c.StartAll()
			c.Sleep(time.Second)
			fs := c.Member(0).FS
			hit := testcluster.ExhaustDescriptors(fs, "/")
			time.AfterFunc(2*time.Second, func() { fs.SetHook(nil) })
			call()
			require.True(c.T, hit())
			waitHealthy(c, 0)
		}
	})
}

func TestMaxOpenFilesRange(t *testing.T) {
	for _, n := range []int{-1, 7, 1<<20 + 1} {
		_, err := stele.Open(t.Context(), stele.Config{Dir: "data", FS: simfs.New(1), MaxOpenFiles: n})
		var invalid *stele.ConfigError
		require.ErrorAs(t, err, &invalid)
		require.Equal(t, "MaxOpenFiles", invalid.Field)
	}
}

func TestFailureEventsPrintTheirError(t *testing.T) {
	at, err := stele.TopicPartition{Topic: "orders", Partition: 3}, errors.New("cause")
	require.Equal(t, "orders/3: cause", fmt.Sprint(stele.ReplicaFailure{TopicPartition: at, Err: err}))
	require.Equal(t, "orders/3: corrupt at entry 7: cause", fmt.Sprint(stele.DamageChange{TopicPartition: at, Entry: 7, Reason: err}))
}
