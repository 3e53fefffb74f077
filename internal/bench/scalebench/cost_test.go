//go:build integration

package scalebench

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

// allocated returns the bytes allocated in ten virtual seconds, in each of which f runs.
func allocated(f func()) int64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range 10 {
		next := time.Now().Add(time.Second)
		f()
		virtual.Sleep(time.Until(next))
	}
	runtime.ReadMemStats(&after)
	return int64(after.TotalAlloc - before.TotalAlloc)
}

// Listing topics or replicas allocates, so allocated bytes reveal a scan in any component.
func TestMetadataChangeCostIsIndependentOfClusterSize(t *testing.T) {
	longtest.SkipSlow(t)
	if raceEnabled() {
		t.Skip("the race detector makes pools drop buffers")
	}

	const topics, partitions = 200, 4
	virtual.Test(t, func(t *testing.T) {
		node := topictest.Start(t, 1, func(c *stele.Config) {
			c.Tick = 0
			c.Events.ReplicaFailed = func(f stele.ReplicaFailure) { t.Error(f) }
		}).Node(0)
		create := func(name string) {
			_, err := node.CreateTopic(t.Context(), name, stele.TopicConfig{Partitions: partitions})
			require.NoError(t, err)
		}
		var keep stele.Retention
		change := func() {
			keep.Bytes++
			_, err := node.SetRetention(t.Context(), "probe", keep)
			require.NoError(t, err)
		}
		// The lowest of several runs excludes occasional work such as a checkpoint, or the jobs that
		// recur every 30 seconds. A scan would be in all of them.
		lowest := func(f func()) int64 {
			least := allocated(f)
			for range 11 {
				least = min(least, allocated(f))
			}
			return least
		}
		cost := func() int64 { return (lowest(change) - lowest(func() {})) / 10 }
		create("probe")

		// A change rewrites the history of request IDs, so its cost rises until that history is full.
		for range 300 {
			change()
		}

		small := cost()
		virtual.Sleep(time.Minute) // past the first scrub
		for i := range topics {
			create(fmt.Sprint("idle-", i))
		}
		large := cost()
		t.Logf("bytes per change: %d alone, %d beside %d partitions", small, large, topics*partitions)
		require.Less(t, large-small, int64(16*topics*partitions))
	})
}

func TestDeletionCostIsIndependentOfClusterSize(t *testing.T) {
	longtest.SkipSlow(t)
	if raceEnabled() {
		t.Skip("the race detector makes pools drop buffers")
	}

	const topics, partitions = 100, 4
	virtual.Test(t, func(t *testing.T) {
		node := topictest.Start(t, 1, func(c *stele.Config) { c.Tick = 0 }).Node(0)
		create := func(name string) {
			_, err := node.CreateTopic(t.Context(), name, stele.TopicConfig{Partitions: partitions})
			require.NoError(t, err)
		}
		cycle := func() {
			create("probe")
			require.NoError(t, node.DeleteTopic(t.Context(), "probe"))
		}
		cost := func() int64 { return min(allocated(cycle), allocated(cycle), allocated(cycle), allocated(cycle)) / 10 }

		small := cost()
		for i := range topics {
			create(fmt.Sprint("idle-", i))
		}
		large := cost()
		t.Logf("bytes per creation and deletion: %d alone, %d beside %d partitions", small, large, topics*partitions)

		// The margin is for the simulated disk, whose cost grows with the number of files.
		require.Less(t, large, small*3/2)
	})
}
