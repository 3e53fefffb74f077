package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
)

func TestLongPoll(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fixture) {
		f.create("single", stele.TopicConfig{Replicas: 1})
		leader := f.Leader("single", 0)
		for i, node := range []int{1 - leader, leader} { // forwarded, then direct
			f.serve(Config{}, node)
			c, req := f.dial(node), fetchRequest("single", int64(2*i))
			wait := func(produce bool) (time.Duration, int) {
				began := time.Now()
				c.send(req)
				time.Sleep(100 * time.Millisecond)
				if produce {
					require.Zero(t, f.dial(node).produce("single", batchOf(valuesOf(1, 1)...)).code)
				}
				p := fetched(c.receive(req))[0]
				require.Zero(t, p.ErrorCode)
				return time.Since(began).Round(100 * time.Millisecond), countOf(p)
			}
			took, n := wait(false)
			require.Equal(t, []any{time.Second, 0}, []any{took, n})
			took, n = wait(true)
			require.Equal(t, []any{100 * time.Millisecond, 1}, []any{took, n})
			req.MinBytes = 1000
			took, n = wait(true)
			require.Equal(t, []any{time.Second, 2}, []any{took, n})

			for _, offset := range []int64{-1, 100} {
				require.Equal(t, errOffsetOutOfRange, fetched(c.do(fetchRequest("single", offset)))[0].ErrorCode)
			}
		}
	})
}

// A fetch waits for MinBytes only as long as the partition lacks them.
func TestMinBytes(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fixture) {
		f.create("single", stele.TopicConfig{Replicas: 1})
		leader := f.Leader("single", 0)
		for _, node := range []int{1 - leader, leader} { // forwarded, then direct
			f.serve(Config{}, node)
			c, producer := f.dial(node), f.dial(node)
			// fetch appends a batch of 3 KB every 100 ms while it waits, up to n of them.
			fetch := func(from int, minBytes, maxBytes int32, n int) []any {
				req, began := fetchRequest("single", int64(from)), time.Now()
				req.MaxWaitMillis, req.MinBytes, req.Topics[0].Partitions[0].PartitionMaxBytes = 10_000, minBytes, maxBytes
				c.send(req)
				for range n {
					time.Sleep(100 * time.Millisecond)
					require.Zero(t, producer.produce("single", batchOf(valuesOf(3, 1000)...)).code)
				}
				p := fetched(c.receive(req))[0]
				require.Zero(t, p.ErrorCode)
				require.EqualValues(t, from, be.Uint64(p.RecordBatches))
				return []any{time.Since(began).Round(100 * time.Millisecond), countOf(p)}
			}
			start := f.end(node, "single")
			require.Equal(t, []any{400 * time.Millisecond, 12}, fetch(start, 10_000, 1<<20, 4), "enough arrives")
			require.Equal(t, []any{time.Duration(0), 9}, fetch(start, 10_000, 10_500, 0), "the backlog's next batch does not fit")
			require.Equal(t, []any{200 * time.Millisecond, 3}, fetch(start+12, 10_000, 4000, 2), "more arrives than fits")
			require.Equal(t, []any{10 * time.Second, 21}, fetch(start, 100_000, 1<<20, 1), "too little arrives")
		}
	})
}

func TestFetchLimits(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		f.create("three", stele.TopicConfig{Partitions: 3})
		c := f.dial(0)
		for p := range int32(3) {
			require.Zero(t, outcomeOf(c.do(produceRequest("three", p, batchOf(valuesOf(10, 1000)...)))).code)
		}
		counts := func(req *kmsg.FetchRequest) (counts []int) {
			for _, p := range fetched(c.do(req)) {
				require.EqualValues(t, 10, p.HighWatermark)
				counts = append(counts, countOf(p))
			}
			return counts
		}
		req := fetchRequest("three", 0, 0, 4)
		req.MaxBytes = 1 // each partition gets its turn, with one batch
		require.Equal(t, [][]int{{10, 0, 0}, {0, 10, 0}, {0, 0, 6}}, [][]int{counts(req), counts(req), counts(req)})
		req.MaxBytes = 15_000
		require.Equal(t, []int{10, 4, 0}, counts(req))
		req.MaxBytes, req.Topics[0].Partitions[0].PartitionMaxBytes = 1<<20, 2500
		require.Equal(t, []int{2, 10, 6}, counts(req))
	})
}

// A deposed leader must not make a client reset an offset that it got from the new one.
func TestDeposedLeaderDoesNotResetClients(t *testing.T) {
	run(t, 3, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0, 1, 2)
		old := f.Leader("t", 0)
		c := f.dial(old)
		require.Len(t, c.do(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse).Brokers, 3)
		f.Partition(old)
		require.Equal(t, errNotLeader, fetched(c.do(fetchRequest("t", 5)))[0].ErrorCode)

		time.Sleep(5 * time.Second)
		isolated := c.do(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse)
		require.Len(t, isolated.Brokers, 3)
		require.EqualValues(t, -1, isolated.Topics[0].Partitions[0].Leader)
		healthy := f.dial((old + 1) % 3).do(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse)
		require.Len(t, healthy.Brokers, 2)
		require.Len(t, healthy.Topics[0].Partitions[0].OfflineReplicas, 1)
		for _, b := range healthy.Brokers {
			require.Equal(t, int(b.Port)-1 == f.Leader("t", 0), b.NodeID == healthy.Topics[0].Partitions[0].Leader)
		}
	})
}
