//go:build integration

package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// Segments must be small enough for a size limit to free most of a log, and no smaller, because each takes files.
func TestSegmentsGrowWithTheirLog(t *testing.T) {
	const record = 256 << 10
	config := func(cfg *stele.Config) { cfg.SegmentBytes, cfg.JournalBytes = 0, 1<<20 }

	testcluster.Run(t, testcluster.Options{Config: config, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		f := feature.On(c.T, c.Node(0))
		write := func(topic string, bytes int) {
			for range bytes / record {
				f.Write(topic, 0, stele.Record{Value: make([]byte, record)})
			}
		}

		f.Create("small", stele.TopicConfig{})
		write("small", 3<<20)
		f.Create("limited", stele.TopicConfig{Retention: stele.Retention{Bytes: 4 << 20}})
		write("limited", 7<<19)
		f.Create("large", stele.TopicConfig{})
		write("large", 24<<20)
		c.Sleep(time.Minute)

		for i := range c.Size() {
			require.Len(f, segmentsOf(c, i, "small"), 1)   // in MiB: 3
			require.Len(f, segmentsOf(c, i, "limited"), 4) // in MiB: 1, 1, 1 and the rest
			require.Len(f, segmentsOf(c, i, "large"), 6)   // in MiB: 4, 4, 4, 4, 5 and the rest
		}
	})
}
