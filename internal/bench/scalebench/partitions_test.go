//go:build integration && unix

package scalebench

import (
	"context"
	"flag"
	"fmt"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

var idleFor = flag.Duration("idle", 20*time.Second, "how long to measure idle CPU")

const (
	creators  = 64
	writers   = 1024
	settleFor = 20 * time.Second // longer than a leader waits before it transfers
)

// BenchmarkPartitions is named by topics x partitions per topic. It reports:
//
//	create-s      until every partition has a leader
//	write-s       to write one record to each partition through one node
//	settle-s      until no leader has changed for settleFor
//	idle-%core    CPU of all three nodes together
//	KiB/replica   live heap and stacks
//	failover-s    from a crash until each partition that the node led has taken a write
func BenchmarkPartitions(b *testing.B) {
	for _, shape := range [][2]int{{1, 1000}, {1, 10_000}, {1000, 10}, {10_000, 1}} {
		b.Run(fmt.Sprintf("%dx%d", shape[0], shape[1]), func(b *testing.B) {
			for b.Loop() {
				measure(b, shape[0], shape[1])
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

func measure(b *testing.B, topics, partitions int) {
	ctx, cancel := context.WithTimeout(b.Context(), 5*time.Minute+*idleFor)
	defer cancel()
	nodes := start(ctx, b)
	for _, n := range nodes {
		defer n.Abort()
	}
	producer, err := nodes[0].NewProducer(stele.ProducerConfig{})
	require.NoError(b, err)
	write := func(to []stele.PartitionStatus) {
		parallel(b, len(to), writers, func(i int) error {
			_, err := producer.ProduceTo(ctx, to[i].Topic, to[i].Partition, stele.Record{Value: make([]byte, 100)})
			return err
		})
	}
	empty := liveBytes()
	timed(b, "create", func() {
		parallel(b, topics, creators, func(i int) error {
			_, err := nodes[0].CreateTopic(ctx, fmt.Sprint("t", i), stele.TopicConfig{Partitions: uint32(partitions)})
			return err
		})
	})
	all := nodes[0].Status().Partitions
	require.Len(b, all, topics*partitions)
	timed(b, "write", func() { write(all) })

	timed(b, "settle", func() { awaitStableLeaders(nodes[0]) })
	report(b, (liveBytes()-empty)/1024/float64(len(nodes)*len(all)), "KiB/replica")
	before := cpuSeconds(b)
	time.Sleep(*idleFor)
	report(b, 100*(cpuSeconds(b)-before)/idleFor.Seconds(), "idle-%core")

	led := slices.DeleteFunc(nodes[2].Status().Partitions, func(p stele.PartitionStatus) bool { return !p.Role.IsLeader() })
	require.NotEmpty(b, led)
	report(b, float64(len(led)), "failovers")
	timed(b, "failover", func() {
		go nodes[2].Abort() // closing its files takes longer than its crash
		write(led)
	})
}

// awaitStableLeaders waits for the transfers to preferred leaders, which follow the
// first elections on a busy machine.
func awaitStableLeaders(n *stele.Node) {
	for last := -1; ; time.Sleep(settleFor) {
		terms := 0
		for _, p := range n.Status().Partitions {
			terms += int(p.Term)
		}
		if terms == last {
			return
		}
		last = terms
	}
}

func start(ctx context.Context, b *testing.B) (nodes []*stele.Node) {
	var members []stele.Peer
	var listeners []net.Listener
	for _, name := range []string{"a", "b", "c"} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(b, err)
		members, listeners = append(members, stele.Peer{Name: name, Addr: l.Addr().String()}), append(listeners, l)
	}
	for i, m := range members {
		n, err := stele.Open(ctx, stele.Config{Cluster: "bench", Name: m.Name, Dir: b.TempDir(), Listener: listeners[i], InitialMembers: members})
		require.NoError(b, err)
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		require.Eventually(b, func() bool {
			c, err := n.DescribeCluster(ctx)
			return err == nil && c.Version >= 4
		}, time.Minute, 50*time.Millisecond)
	}
	return nodes
}

// parallel calls f for 0 to n-1 on the given number of goroutines.
func parallel(b *testing.B, n, workers int, f func(int) error) {
	var next atomic.Int64
	var group sync.WaitGroup
	errs := make([]error, workers)
	for w := range errs {
		group.Go(func() {
			for i := int(next.Add(1)); i <= n && errs[w] == nil; i = int(next.Add(1)) {
				errs[w] = f(i - 1)
			}
		})
	}
	group.Wait()
	for _, err := range errs {
		require.NoError(b, err)
	}
}

func timed(b *testing.B, name string, f func()) {
	began, cpu := time.Now(), cpuSeconds(b)
	f()
	report(b, time.Since(began).Seconds(), name+"-s")
	report(b, cpuSeconds(b)-cpu, name+"-cpu-s")
}

func report(b *testing.B, value float64, unit string) {
	b.ReportMetric(value, unit)
	if testing.Verbose() {
		b.Logf("%.2f %s", value, unit)
	}
}

func cpuSeconds(b *testing.B) float64 {
	var u syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()).Seconds()
}

func liveBytes() float64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc + m.StackInuse)
}
