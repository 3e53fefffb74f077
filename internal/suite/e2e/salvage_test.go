//go:build integration

package e2e

import (
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/storage"
)

// zeroAPage damages the middle of the records of "orders" on a stopped member.
func zeroAPage(c *testcluster.Cluster, i int, at int64) {
	fs := c.Member(i).FS
	off, err := storage.ReadOffline(fs, testcluster.Dir)
	require.NoError(c.T, err)
	for _, r := range off.Replicas {
		if strings.HasPrefix(r.Dir, "topics/orders@") {
			for name := range testcluster.Files(c.T, fs, path.Join(testcluster.Dir, r.Dir), ".seg") {
				require.NoError(c.T, fs.ZeroPage(name, at))
			}
		}
	}
}

func TestSalvageKeepsAllButTheDamagedBatch(t *testing.T) {
	registry := prometheus.NewRegistry()
	opts := testcluster.Options{Nodes: 1, Config: func(cfg *stele.Config) { cfg.JournalBytes, cfg.SegmentBytes, cfg.Metrics = 8<<20, 0, registry }}
	testcluster.Run(t, opts, func(c *testcluster.Cluster) {
		const count, size = 24, 100_000
		t := c.T
		want := append(startForPrewrites(c), produceLarge(c, 0, count, size)...)
		once, twice := testcluster.Gathered(t, registry, "stele_journal_referenced_bytes_total"), testcluster.Gathered(t, registry, "stele_journal_bytes_total")
		require.Greater(t, once, twice)
		require.InEpsilon(t, count*size, once+twice, 0.01)

		c.PowerLoss(0)
		zeroAPage(c, 0, 15*size+size/2)
		c.Start(0)
		c.Sleep(5 * time.Second)
		require.ErrorContains(t, c.Node(0).Status().Partitions[0].Err, "Salvage")
		_, err := stele.Salvage(c.Config(0))
		require.ErrorIs(t, err, stele.ErrLocked)
		c.Close(0)

		salvaged, err := stele.Salvage(c.Config(0))
		require.NoError(t, err)
		require.Equal(t, []stele.Salvaged{{TopicPartition: firstOrders, Records: 2}}, salvaged)
		salvaged, err = stele.Salvage(c.Config(0))
		require.NoError(t, err)
		require.Empty(t, salvaged)

		c.Recovered(0) // an entry has changed
		c.Start(0)
		c.WaitReady()
		want = append(want, produceLabeled(c, 0, "later", 1)...)
		records, err := testcluster.ReadTopic(t.Context(), c.Node(0), "orders")
		require.NoError(t, err)
		require.Len(t, records, len(want))
		records = slices.DeleteFunc(records, func(r stele.TopicRecord) bool { return string(r.Value) == want[r.Offset] })
		require.Len(t, records, 2)
		for _, r := range records {
			require.Equal(t, stele.Record{Timestamp: r.Timestamp, Headers: []stele.Header{{Key: "stele-lost"}}}, r.Record)
		}
	})
}

func TestSalvageLeavesAReplicaThatCanCopyAnother(t *testing.T) {
	opts := testcluster.Options{Config: func(cfg *stele.Config) { cfg.JournalBytes, cfg.SegmentBytes = 8<<20, 0 }}
	testcluster.Run(t, opts, func(c *testcluster.Cluster) {
		startForPrewrites(c)
		produceLarge(c, 0, 8, 200_000)
		c.PowerLossAll()
		zeroAPage(c, 0, 1_100_000)
		salvaged, err := stele.Salvage(c.Config(0))
		require.NoError(c.T, err)
		require.Empty(c.T, salvaged)
		off, err := storage.ReadOffline(c.Member(0).FS, testcluster.Dir)
		require.NoError(c.T, err)
		require.True(c.T, slices.ContainsFunc(off.Replicas, func(st storage.ReplicaState) bool { return slices.ContainsFunc(st.Tail, storage.Entry.Lost) }))
	})
}
