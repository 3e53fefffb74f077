package group_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

const backlogPartitions = 12

var backlogConfig = stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}}

// startBacklog starts nodes on real files and loopback TCP, and writes batches of 100
// records of 128 bytes to each partition of "orders".
func startBacklog(tb testing.TB, n, batches int) (nodes []*stele.Node) {
	ctx := tb.Context()
	var peers []stele.Peer
	var listeners []net.Listener
	for i := range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(tb, err)
		peers, listeners = append(peers, stele.Peer{Name: fmt.Sprint("node-", i), Addr: l.Addr().String()}), append(listeners, l)
	}
	for i, p := range peers {
		node, err := stele.Open(ctx, stele.Config{Name: p.Name, Dir: tb.TempDir(), Listener: listeners[i], InitialMembers: peers, DiskReserve: 1 << 20})
		require.NoError(tb, err)
		tb.Cleanup(node.Abort)
		nodes = append(nodes, node)
	}
	_, err := nodes[0].CreateTopic(ctx, "orders", stele.TopicConfig{Partitions: backlogPartitions, Replicas: uint32(n)})
	require.NoError(tb, err)
	producer, err := nodes[0].NewProducer(stele.ProducerConfig{})
	require.NoError(tb, err)
	var writers errgroup.Group
	for p := range uint32(backlogPartitions) {
		writers.Go(func() (err error) {
			for i := 0; i < batches && err == nil; i++ {
				_, err = producer.ProduceTo(ctx, "orders", p, slices.Repeat([]stele.Record{{Value: make([]byte, 128)}}, 100)...)
			}
			return err
		})
	}
	require.NoError(tb, writers.Wait())
	require.NoError(tb, nodes[0].ResetGroup(ctx, "g", "orders", stele.FromStart()))
	return nodes
}

// BenchmarkConsume drains a backlog with one consumer, including its join, commits and
// leave. A TopicReader, which commits nothing, is the baseline.
func BenchmarkConsume(b *testing.B) {
	const total = backlogPartitions * 200 * 100
	node, ctx := startBacklog(b, 3, 200)[0], b.Context()
	measure := func(name string, drain func(*testing.B)) {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				drain(b)
			}
			b.ReportMetric(total*float64(b.N)/b.Elapsed().Seconds(), "records/s")
		})
	}
	group := func(name string, drain func(*testing.B, *stele.Consumer)) {
		measure(name, func(b *testing.B) {
			c, err := node.NewConsumer(ctx, backlogConfig)
			require.NoError(b, err)
			drain(b, c)
			require.NoError(b, c.Close(ctx))
			info, err := node.DescribeGroup(ctx, "g")
			require.NoError(b, err)
			require.Zero(b, info.Lag)
			require.NoError(b, node.DeleteGroup(ctx, "g"))
		})
	}
	measure("TopicReader", func(b *testing.B) {
		r, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: backlogConfig.Topics, StopAtEnd: true})
		require.NoError(b, err)
		defer r.Close()
		n := 0
		for _, err = range r.Records(ctx) {
			n++
		}
		require.NoError(b, err)
		require.Equal(b, total, n)
	})
	group("Run", func(b *testing.B, c *stele.Consumer) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		n := 0
		require.ErrorIs(b, c.Run(ctx, func(context.Context, stele.ConsumerRecord) error {
			n++
			if n == total {
				cancel()
			}
			return nil
		}), context.Canceled)
	})
	group("PollCommit", func(b *testing.B, c *stele.Consumer) {
		for n := 0; n < total; {
			records, err := c.Poll(ctx)
			require.NoError(b, errors.Join(err, c.Commit(ctx)))
			n += len(records)
		}
	})
}

// BenchmarkRebalance has a second member join a busy one and leave again. The pause is
// the time from the start of its NewConsumer until it has a record of every partition
// that moves. The stall is the first member's longest wait between records meanwhile.
func BenchmarkRebalance(b *testing.B) {
	nodes, ctx := startBacklog(b, 3, 50), b.Context()
	first, err := nodes[0].NewConsumer(ctx, backlogConfig)
	require.NoError(b, err)
	defer first.Close(ctx)
	var mu sync.Mutex
	var stall time.Duration
	last := time.Now()
	go first.Run(ctx, func(context.Context, stele.ConsumerRecord) error {
		mu.Lock()
		stall = max(stall, time.Since(last))
		mu.Unlock()
		time.Sleep(5 * time.Millisecond)
		last = time.Now()
		return nil
	})
	var pauses []time.Duration
	for b.Loop() {
		began := time.Now()
		second, err := nodes[1].NewConsumer(ctx, backlogConfig)
		require.NoError(b, err)
		for seen := map[uint32]bool{}; len(seen) < backlogPartitions/2; {
			records, err := second.Poll(ctx)
			require.NoError(b, err)
			for _, r := range records {
				if !seen[r.Partition] {
					seen[r.Partition] = true
					require.NoError(b, second.Pause(orders(r.Partition)))
				}
			}
		}
		pauses = append(pauses, time.Since(began))
		require.NoError(b, second.Close(ctx))
	}
	slices.Sort(pauses)
	mu.Lock()
	defer mu.Unlock()
	b.ReportMetric(pauses[len(pauses)/2].Seconds()*1e3, "median-pause-ms")
	b.ReportMetric(pauses[len(pauses)-1].Seconds()*1e3, "max-pause-ms")
	b.ReportMetric(stall.Seconds()*1e3, "max-stall-ms")
}

// One node coordinates all groups and runs their consumers, each stopped in a backlog.
func TestThousandGroupsFitMemoryBudget(t *testing.T) {
	longtest.Skip(t)
	const budget = 512 << 20 // the default
	node, ctx := startBacklog(t, 1, 50)[0], t.Context()
	consumers := make([]*stele.Consumer, 1000)
	var joins errgroup.Group
	joins.SetLimit(16)
	for i := range consumers {
		joins.Go(func() (err error) {
			if consumers[i], err = node.NewConsumer(ctx, stele.ConsumerConfig{Group: fmt.Sprint("g", i), Topics: backlogConfig.Topics}); err != nil {
				return err
			}
			_, err = consumers[i].Poll(ctx)
			return errors.Join(err, consumers[i].Commit(ctx))
		})
	}
	require.NoError(t, joins.Wait())
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	t.Logf("live heap %d MiB, stacks %d MiB", m.HeapAlloc>>20, m.StackInuse>>20)
	require.Less(t, 2*m.HeapAlloc+m.StackInuse, uint64(budget), "the collector needs as much again as is live")
	runtime.KeepAlive(consumers)
}
