//go:build integration

package scalebench

import (
	"bytes"
	"fmt"
	"net"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// startOnDisk starts a cluster on real disks and loopback, with a topic "t" of one partition.
func startOnDisk(t *testing.T, nodes int) []*stele.Node {
	configs := make([]stele.Config, nodes)
	var members []stele.Peer
	for i := range configs {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		configs[i] = stele.Config{Name: fmt.Sprint("node-", i), Dir: t.TempDir(), Listener: ln}
		members = append(members, stele.Peer{Name: configs[i].Name, Addr: ln.Addr().String()})
	}
	var cluster []*stele.Node
	for _, cfg := range slices.Backward(configs) {
		cfg.InitialMembers = members
		node, err := stele.Open(t.Context(), cfg)
		require.NoError(t, err)
		t.Cleanup(func() { node.Abort() })
		cluster = append(cluster, node)
	}
	_, err := cluster[0].CreateTopic(t.Context(), "t", stele.TopicConfig{Partitions: 1})
	require.NoError(t, err)
	return cluster
}

// bytesPerRecord returns what a cluster allocates for a record of 1 KiB. A simulated disk or
// network would add its own copies.
func bytesPerRecord(t *testing.T, nodes int) uint64 {
	if raceEnabled() {
		t.Skip("the race detector makes pools drop buffers")
	}
	// Collections empty the pools, at a rate that depends on the heap of earlier tests.
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	cluster := startOnDisk(t, nodes)

	// Each call is one entry, whatever the machine's speed.
	const calls, perCall = 8, 64
	records := slices.Repeat([]stele.Record{{Value: make([]byte, 1024)}}, perCall)
	// The lowest of many runs excludes the growth of buffers, checkpoints and forwarding.
	least := ^uint64(0)
	for _, node := range cluster {
		producer, err := node.NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		for range 12 {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range calls {
				_, err := producer.Produce(t.Context(), "t", records...)
				require.NoError(t, err)
			}
			runtime.ReadMemStats(&after)
			least = min(least, (after.TotalAlloc-before.TotalAlloc)/(calls*perCall))
		}
		require.NoError(t, producer.Close(t.Context()))
	}
	t.Logf("%d bytes per record", least)
	return least
}

// Raft's copy of the entry is the only one that must be allocated.
func TestBytesAllocatedPerRecord(t *testing.T) {
	require.Less(t, bytesPerRecord(t, 1), uint64(2000))
}

// Each follower adds the frame that holds its entry.
func TestBytesAllocatedPerReplicatedRecord(t *testing.T) {
	longtest.Skip(t)
	require.Less(t, bytesPerRecord(t, 3), uint64(5000))
}

// Local and forwarded batches of many sizes share the pool with frames.
func TestReusedBuffersKeepRecordsIntact(t *testing.T) {
	longtest.Skip(t)
	const writers, each = 12, 60
	cluster := startOnDisk(t, 3)
	var mu sync.Mutex
	written := map[stele.Offset][]byte{}
	var running sync.WaitGroup
	for w := range writers {
		producer, err := cluster[w%len(cluster)].NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		running.Go(func() {
			defer producer.Close(t.Context())
			for i := range each {
				value := bytes.Repeat([]byte{byte(w), byte(i)}, 400<<(i%7))
				at, err := producer.Produce(t.Context(), "t", stele.Record{Value: value})
				if err != nil {
					t.Error(err)
					return
				}
				mu.Lock()
				written[at[0].Offset] = value
				mu.Unlock()
			}
		})
	}
	running.Wait()
	require.Equal(t, writers*each, len(written))
	for _, node := range cluster {
		r, err := node.NewReader(t.Context(), stele.TopicPartition{Topic: "t"}, stele.FromStart())
		require.NoError(t, err)
		defer r.Close()
		for r.Offset() < writers*each {
			view, err := r.Fetch(t.Context(), 1<<20)
			require.NoError(t, err)
			for view.Next() {
				require.True(t, bytes.Equal(written[view.Offset()], view.Record().Value), "offset %d", view.Offset())
			}
			require.NoError(t, view.Err())
		}
	}
}

func raceEnabled() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}
