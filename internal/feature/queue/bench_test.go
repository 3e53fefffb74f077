package queue_test

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/node/membudget"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// onLoopback starts nodes on loopback TCP and real files.
func onLoopback(t testing.TB, nodes int, memoryBytes int64) []*stele.Node {
	var peers []stele.Peer
	var listeners []net.Listener
	for i := range nodes {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		listeners, peers = append(listeners, l), append(peers, stele.Peer{Name: fmt.Sprint("node-", i), Addr: l.Addr().String()})
	}
	var all []*stele.Node
	for i, peer := range peers {
		node, err := stele.Open(t.Context(), stele.Config{
			Name: peer.Name, Dir: t.TempDir(), Listener: listeners[i], InitialMembers: peers, MemoryBytes: memoryBytes, DiskReserve: 1 << 20,
		})
		require.NoError(t, err)
		t.Cleanup(node.Abort)
		all = append(all, node)
	}
	for _, node := range all {
		require.NoError(t, node.WaitReady(t.Context()))
	}
	return all
}

// backlog returns a queue of n records on nodes of onLoopback.
func backlog(t testing.TB, nodes, partitions, n, size int) *fixture {
	f := newFixture(t, onLoopback(t, nodes, membudget.Min)[0], stele.TopicConfig{Partitions: uint32(partitions)}, stele.QueueConfig{})
	p, err := f.node.NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	records := slices.Repeat([]stele.Record{{Value: make([]byte, size)}}, 1000)
	for i := 0; n > 0; i, n = i+1, n-len(records) {
		f.ok(p.ProduceTo(f.ctx, "tasks", uint32(i%partitions), records[:min(n, len(records))]...))
	}
	return f
}

// consume receives and acknowledges at least n records.
func (f *fixture) consume(n, workers, batch int) {
	ctx, cancel := context.WithCancel(f.ctx)
	defer cancel()
	var acked atomic.Int64
	var group sync.WaitGroup
	for range workers {
		group.Go(func() {
			defer cancel()
			for acked.Load() < int64(n) {
				messages, err := f.q.Receive(ctx, batch)
				if err != nil || !assert.NoError(f, f.q.Ack(f.ctx, messages...)) {
					return
				}
				acked.Add(int64(len(messages)))
			}
		})
	}
	group.Wait()
	require.GreaterOrEqual(f, acked.Load(), int64(n))
}

// One operation is one 128-byte record with three replicas. All workers use one node.
func BenchmarkReceiveAck(b *testing.B) {
	for _, c := range []struct{ workers, batch int }{{1, 1}, {64, 1}, {8, 100}} {
		b.Run(fmt.Sprintf("workers=%d/batch=%d", c.workers, c.batch), func(b *testing.B) {
			f := backlog(b, 3, 3, b.N, 128)
			b.ResetTimer()
			f.consume(b.N, c.workers, c.batch)
			b.StopTimer()
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "records/s")
		})
	}
}

func TestLargeBacklog(t *testing.T) {
	longtest.Skip(t)
	const n = 10_000_000
	f := backlog(t, 1, 4, n, 32)
	require.EqualValues(t, n, f.status().Depth)
	var peak uint64
	for left := int64(n); left > 0; left = f.status().Depth {
		f.consume(int(min(left, n/20)), 8, 1000)
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		peak = max(peak, m.HeapAlloc)
	}
	require.EqualValues(t, n, f.status().Acked)
	t.Logf("peak live heap: %d MiB", peak>>20)
	require.Less(t, peak, uint64(membudget.Min/2))
}
