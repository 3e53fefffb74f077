//go:build integration

package e2e

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// keepFull simulates a program that takes all free space of member i's disk, before two of every
// three writes.
func keepFull(c *testcluster.Cluster, i int) {
	fs := c.Member(i).FS
	var writes atomic.Int64
	fs.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpWrite && writes.Add(1)%3 != 0 {
			if usage, err := fs.GetDiskUsage("/"); err == nil {
				fs.SetSize(int64(usage.UsedBytes))
			}
		}
		return nil
	})
}

// Property: S6
func TestRestartWhileAnotherProgramKeepsTheDiskFull(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Config: defaultJournal}, func(c *testcluster.Cluster) {
		t := c.T
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c.StartAll()
		c.MustCreate(0, "orders", 1)
		c.MustCreate(0, "old", 1)
		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		_, err = p.Produce(ctx, "orders", stele.Record{Value: []byte("before")})
		require.NoError(t, err)
		for range 60 {
			c.Sleep(100 * time.Millisecond)
			for i := range c.Size() {
				c.Fill(i, 0)
			}
		}
		for i := range c.Size() {
			c.Kill(i)
		}
		for i := range c.Size() {
			keepFull(c, i)
			c.Start(i)
		}
		c.WaitReady()
		for i := range c.Size() {
			require.Equal(t, []string{"before"}, c.ReadAll(ctx, i, stele.TopicPartition{Topic: "orders"}))
		}
		require.NoError(t, c.Node(0).DeleteTopic(ctx, "old"))
		for i := range c.Size() {
			disk := c.Node(i).Status().Disk
			require.True(t, disk.Full)
			require.Greater(t, disk.Ballast, int64(12<<20))
		}
	})
}

// onVolume runs a node with default sizes on a volume. write stores half a MiB in a topic, and
// journal returns the size of the journal's files.
func onVolume(t *testing.T, size int64, topic stele.TopicConfig, test func(c *testcluster.Cluster, write func() error, journal func() int64)) {
	longtest.Skip(t)
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: defaultJournal}, func(c *testcluster.Cluster) {
		t, fs := c.T, c.Member(0).FS
		fs.SetSize(size)
		c.StartAll()
		_, err := c.Node(0).CreateTopic(t.Context(), "orders", topic)
		require.NoError(t, err)
		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		value := make([]byte, 512<<10)
		test(c, func() error {
			c.Sleep(50 * time.Millisecond)
			_, err := p.Produce(t.Context(), "orders", stele.Record{Value: value})
			return err
		}, func() (bytes int64) {
			names, err := fs.List(testcluster.Dir + "/journal")
			require.NoError(t, err)
			for _, name := range names {
				if info, err := fs.Stat(testcluster.Dir + "/journal/" + name); err == nil {
					bytes += info.Size()
				}
			}
			return bytes
		})
	})
}

func TestSmallVolumeIsForRecords(t *testing.T) {
	onVolume(t, 1<<30, stele.TopicConfig{}, func(c *testcluster.Cluster, write func() error, journal func() int64) {
		var err error
		records := 0
		for err = write(); err == nil; err = write() {
			records++
		}
		require.ErrorAs(c.T, err, new(*stele.DiskFullError))
		c.T.Logf("%d MiB of records, %d MiB of journal", records/2, journal()>>20)
		require.Greater(c.T, records/2, 700, "MiB, of 768 outside the reserve")
	})
}

// A node that keeps few records ends at three journal files and its ballast.
func TestGrowthUnderChurnEnds(t *testing.T) {
	for volume, limit := range map[int64]int64{1 << 40: 3 * 128 << 20, 1 << 30: 3 * 32 << 20} {
		topic := stele.TopicConfig{Retention: stele.Retention{Bytes: 1 << 20}}
		onVolume(t, volume, topic, func(c *testcluster.Cluster, write func() error, journal func() int64) {
			var largest int64
			for range 2 * 6 * limit / 3 >> 20 { // six files
				require.NoError(c.T, write())
				largest = max(largest, journal())
			}
			c.T.Logf("%d GiB: at most %d MiB of journal", volume>>30, largest>>20)
			require.LessOrEqual(c.T, largest, limit+3<<20) // a write may exceed a file
			require.EqualValues(c.T, 128<<20, c.Node(0).Status().Disk.Ballast)
		})
	}
}
