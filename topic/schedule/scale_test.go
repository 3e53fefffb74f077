package schedule_test

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/schedule"
)

// BenchmarkAMillionWaiting stores a million records of 100 bytes on a node with a real disk.
// It reports the memory that they take, and how late 1,000 further records per second are.
func BenchmarkAMillionWaiting(b *testing.B) {
	const waiting, timed, budget = 1_000_000, 10_000, 128 << 20
	ctx := b.Context()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	node, err := stele.Open(ctx, stele.Config{
		Name: "a", Dir: b.TempDir(), Listener: listener, MemoryBytes: budget,
		InitialMembers: []stele.Peer{{Name: "a", Addr: listener.Addr().String()}},
	})
	require.NoError(b, err)
	defer node.Close(context.Background())
	require.NoError(b, node.WaitReady(ctx))
	_, err = node.CreateTopic(ctx, "out", stele.TopicConfig{Partitions: 1})
	require.NoError(b, err)
	s, err := schedule.Open(ctx, node, "s", schedule.Config{})
	require.NoError(b, err)
	r, err := node.NewReader(ctx, stele.TopicPartition{Topic: "out"}, stele.FromStart())
	require.NoError(b, err)
	defer r.Close()

	var heap uint64
	batch := make([]schedule.Item, 1000)
	for n := 0; n < waiting; n += len(batch) {
		for i := range batch {
			batch[i] = schedule.Item{
				ID: strconv.Itoa(n + i), Topic: "out", After: time.Hour + time.Duration((n+i)*7919%waiting)*time.Second,
				Record: stele.Record{Value: fmt.Appendf(nil, "%100d", n+i)},
			}
		}
		require.NoError(b, s.Add(ctx, batch...))
		if (n+len(batch))%(waiting/10) == 0 {
			var m runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&m)
			heap = max(heap, m.HeapAlloc)
		}
	}
	require.Less(b, heap, uint64(budget))

	var late []time.Duration
	for b.Loop() {
		all := items("out", timed, time.Now().Add(2*time.Second), time.Millisecond)
		require.NoError(b, s.Add(ctx, all...))
		for _, err := range r.Records(ctx) {
			require.NoError(b, err)
			if late, all = append(late, time.Since(all[0].At)), all[1:]; len(all) == 0 {
				break
			}
		}
	}
	slices.Sort(late)
	require.GreaterOrEqual(b, late[0], time.Duration(0))
	b.ReportMetric(float64(heap)/(1<<20), "heap-MiB")
	b.ReportMetric(float64(late[len(late)/2].Milliseconds()), "p50-ms-late")
	b.ReportMetric(float64(late[len(late)*99/100].Milliseconds()), "p99-ms-late")
}
