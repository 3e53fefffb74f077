//go:build integration

package e2e

import (
	"context"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/storage"
)

// hasReferences reports whether a journal relies on entries that only the partition logs have.
func hasReferences(t *testing.T, fs *simfs.FS) bool {
	fs = fs.Image(simfs.Kill)
	require.NoError(t, fs.RemoveAll(path.Join(testcluster.Dir, "topics")))
	off, err := storage.ReadOffline(fs, testcluster.Dir)
	require.NoError(t, err)
	return slices.ContainsFunc(off.Replicas, func(st storage.ReplicaState) bool {
		return slices.ContainsFunc(st.Tail, storage.Entry.Lost)
	})
}

// produceLarge writes count values to firstOrders through member i, all in one call.
func produceLarge(c *testcluster.Cluster, i, count, size int) (values []string) {
	ctx, cancel := context.WithTimeout(c.T.Context(), time.Minute)
	defer cancel()
	p, err := c.Node(i).NewProducer(stele.ProducerConfig{MaxBatchBytes: 256 << 10})
	require.NoError(c.T, err)
	records := make([]stele.Record, count)
	for k := range records {
		values = append(values, strings.Repeat(string(rune('a'+k%26)), size))
		records[k].Value = []byte(values[k])
	}
	_, err = p.ProduceTo(ctx, "orders", 0, records...)
	require.NoError(c.T, err)
	require.NoError(c.T, p.Close(ctx))
	return values
}

// startForPrewrites starts a cluster with one partition that has a segment on every member.
func startForPrewrites(c *testcluster.Cluster) (values []string) {
	c.StartAll()
	mustCreate(c, 0, "orders", 1)
	values = produceLabeled(c, 0, "first", 10)
	c.Sleep(10 * time.Second) // the cluster's version is raised
	return values
}

func TestLargeBatchesAreWrittenOnce(t *testing.T) {
	longtest.SkipSlow(t)
	const count, size = 400, 30_000
	opts := testcluster.Options{Config: func(cfg *stele.Config) {
		// The sizes that a node reaches by default, without the small files that it starts with.
		cfg.JournalBytes, cfg.SegmentBytes = 128<<20, 0
	}}
	testcluster.Run(t, opts, func(c *testcluster.Cluster) {
		startForPrewrites(c)
		written := func() (bytes int64) {
			for i := range c.Size() {
				fs, dir := c.Member(i).FS, "/"+testcluster.Dir
				bytes += fs.Counts(dir+"/topics/").BytesWritten + fs.Counts(dir+"/journal/").BytesWritten
			}
			return bytes
		}
		before := written()
		produceLarge(c, 0, count, size)
		c.Sleep(time.Second)
		ratio := float64(written()-before) / float64(c.Size()*count*size)
		c.T.Logf("%.3f bytes written per payload byte and replica", ratio)
		require.True(c.T, 1 <= ratio && ratio <= 1.2, "%.3f bytes per byte", ratio)
		require.True(c.T, hasReferences(c.T, c.Member(0).FS))
	})
}

// A replica that lost the only copy of acknowledged entries must not form a majority with one
// that lags. Its node goes on, and copies the log when it can.
func TestLostPrewrittenRecordsDoNotVote(t *testing.T) {
	longtest.SkipSlow(t)
	opts := testcluster.Options{Seed: 1, Config: func(cfg *stele.Config) { cfg.JournalBytes, cfg.SegmentBytes = 8<<20, 0 }}
	testcluster.Run(t, opts, func(c *testcluster.Cluster) {
		const intact, lagging, damaged = 0, 1, 2
		t := c.T
		want := startForPrewrites(c)
		c.Close(lagging)
		want = append(want, produceLarge(c, intact, 8, 200_000)...)
		c.Sleep(time.Second)
		c.PowerLossAll()
		fs := c.Member(damaged).FS
		require.True(t, hasReferences(t, fs))
		off, err := storage.ReadOffline(fs, testcluster.Dir)
		require.NoError(t, err)
		for _, r := range off.Replicas {
			if strings.HasPrefix(r.Dir, "topics/orders@") {
				for name := range testcluster.Files(t, fs, path.Join(testcluster.Dir, r.Dir), ".seg") {
					require.NoError(t, fs.Truncate(name, 8192))
				}
			}
		}

		survey := func(i int) stele.Survey {
			s, err := stele.SurveyDir(c.Config(i))
			require.NoError(t, err)
			viaJSON(t, &s)
			return s
		}
		plan, err := stele.PlanRecovery(survey(lagging), survey(damaged))
		require.NoError(t, err)
		require.Len(t, plan.Forced, 1)
		require.Equal(t, survey(lagging).Node, plan.Forced[0].Node)

		c.Start(lagging)
		c.Start(damaged)
		c.Sleep(30 * time.Second)
		for _, s := range c.Node(lagging).Status().Partitions {
			require.False(t, s.Topic == "orders" && s.Role.IsLeader())
		}
		c.Start(intact)
		c.EventuallyLong(func() bool {
			return slices.ContainsFunc(c.Node(damaged).Status().Partitions, func(s stele.PartitionStatus) bool {
				return s.Topic == "orders" && int(s.HighWatermark) == len(want)
			})
		}, "the log is copied")
		c.Kill(intact)
		require.True(t, slices.Equal(want, c.ReadAll(t.Context(), damaged, firstOrders)))
	})
}
