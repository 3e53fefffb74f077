//go:build integration

package scalebench

import (
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// writeEach writes one record to each partition every 40 ms, which is how often a saturated
// two-core node gets to each of 128 partitions.
func (c *counted) writeEach(partitions uint32, rounds int) {
	var group sync.WaitGroup
	record := stele.Record{Value: make([]byte, 100)}
	done := func(_ stele.Position, err error) {
		if err != nil {
			c.T.Error(err)
		}
		group.Done()
	}
	for range rounds {
		group.Add(int(partitions))
		for p := range partitions {
			c.producer.ProduceToAsync(c.T.Context(), "t", p, record, done)
		}
		group.Wait()
		virtual.Sleep(40 * time.Millisecond)
	}
}

func TestCostOfAnEntryAmongManyPartitions(t *testing.T) {
	const partitions, rounds = 128, 12
	runCounted(t, partitions, func(c *counted) {
		c.writeEach(partitions, 3)
		messages := c.messages()
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		c.writeEach(partitions, rounds)
		runtime.ReadMemStats(&after)
		const entries = partitions * rounds
		messages, allocs := (c.messages()-messages)/entries, (after.Mallocs-before.Mallocs)/entries
		c.T.Logf("per entry: %.2f messages, %d allocations", messages, allocs)
		require.Less(c.T, messages, 4.5, "an append and a response for each follower")
		require.Less(c.T, allocs, uint64(225), "about 145 are those of etcd raft")

		// Readers that arrive on the followers get the withheld commit, and later ones at once.
		var readers []*stele.Reader
		for i := range c.Size() {
			r, err := c.Node(i).NewReader(c.T.Context(), stele.TopicPartition{Topic: "t"}, stele.FromOffset(3+rounds))
			require.NoError(c.T, err)
			defer r.Close()
			readers = append(readers, r)
		}
		for range 3 {
			_, err := c.producer.ProduceTo(c.T.Context(), "t", 0, stele.Record{})
			require.NoError(c.T, err)
			for i, r := range readers {
				began := time.Now()
				_, err := r.Fetch(c.T.Context(), 1<<10)
				require.NoError(c.T, err)
				require.Less(c.T, time.Since(began), 15*time.Millisecond, "node %d, in virtual time", i)
			}
			virtual.Sleep(20 * time.Millisecond)
		}
	})
}
