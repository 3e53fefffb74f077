//go:build integration

package scalebench

import (
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// The tests in this file guard with counts what BenchmarkTopics measures.

// withTopics runs f on a single node that has declared the topics "t0", "t1" and so on.
func withTopics(t *testing.T, topics int, grace time.Duration, f func(*testcluster.Cluster)) {
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		cfg := c.Config(0)
		cfg.QuarantineGrace = grace
		require.NoError(c.T, c.OpenContext(c.T.Context(), 0, cfg)) // without the invariant checks, which read the disk
		c.WaitReady()

		for i := range topics {
			_, err := c.Node(0).EnsureTopic(c.T.Context(), fmt.Sprint("t", i), stele.TopicConfig{Partitions: 1})
			require.NoError(c.T, err)
		}
		c.Sleep(time.Second)
		f(c)
	})
}

func TestADeclaredTopicKeepsNoGoroutine(t *testing.T) {
	const topics = 50
	var without, with int
	withTopics(t, 0, 0, func(*testcluster.Cluster) { without = runtime.NumGoroutine() })
	withTopics(t, topics, 0, func(*testcluster.Cluster) { with = runtime.NumGoroutine() })
	require.Less(t, with-without, topics/5)
}

// statsPerDeletion deletes topics in a loop, and counts the calls of Stat until their files are gone.
func statsPerDeletion(t *testing.T, topics int, grace time.Duration) int64 {
	var stats atomic.Int64
	withTopics(t, topics, grace, func(c *testcluster.Cluster) {
		c.Member(0).FS.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpStat {
				stats.Add(1)
			}
			return nil
		})

		for i := range topics {
			require.NoError(c.T, c.Node(0).DeleteTopic(c.T.Context(), fmt.Sprint("t", i)))
			c.Sleep(time.Millisecond) // about what a deletion takes
		}
		c.Sleep(grace + 2*time.Second)

		left, err := c.Node(0).Quarantine(c.T.Context())
		require.NoError(c.T, err)
		require.Empty(c.T, left)
	})
	return stats.Load() / int64(topics)
}

func TestDeletionsInALoopDoNotEachListTheQuarantine(t *testing.T) {
	longtest.SkipSlow(t)
	for _, grace := range []time.Duration{0, 10 * time.Second} {
		few := statsPerDeletion(t, 100, grace)
		many := statsPerDeletion(t, 400, grace)
		t.Logf("grace %v: %d calls of Stat for each of 100 topics, and %d for each of 400", grace, few, many)
		require.LessOrEqual(t, many, few*13/10)
	}
}
