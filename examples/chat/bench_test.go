//go:build integration && linux

package main

// These benchmarks give the table "Many small streams" in internal/bench/versus/results.md:
//
//	go test -tags integration ./examples/chat -run '^$' -bench . -benchtime 1x
//
// Each runs one node with default settings, and with its files in TMPDIR.

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

const (
	valueBytes      = 120
	keyedPartitions = 16
)

// A design is one way to keep streams.
type design interface {
	append(ctx context.Context, stream string, value []byte) error
	// newest reads the newest page, and returns its length.
	newest(ctx context.Context, stream string) (int, error)
	// follow calls received for each message from the start, until an error occurs.
	follow(ctx context.Context, stream string, received func()) error
}

var designs = []struct {
	name string
	open func(b *testing.B, node *stele.Node, streams []string) design
}{
	{"store", openInStore},
	{"topic-each", openTopicEach},
	{"keyed-topic", openKeyedTopic},
}

// inStore is the design of this example.
type inStore struct {
	streams *Streams
	hub     *Hub
}

func openInStore(b *testing.B, node *stele.Node, _ []string) design {
	store, err := kv.Open(b.Context(), node, "streams", kv.Config{})
	require.NoError(b, err)

	streams := NewStreams(store, 30*24*time.Hour)
	hub := NewHub(streams)
	go hub.Run(b.Context())
	return inStore{streams: streams, hub: hub}
}

func (d inStore) append(ctx context.Context, stream string, value []byte) error {
	_, err := d.streams.Append(ctx, stream, value)
	return err
}

func (d inStore) newest(ctx context.Context, stream string) (int, error) {
	last, err := d.streams.Last(ctx, stream)
	if err != nil {
		return 0, err
	}
	messages, err := d.streams.History(ctx, stream, last, pageLength)
	return len(messages), err
}

func (d inStore) follow(ctx context.Context, stream string, received func()) error {
	return d.hub.Follow(ctx, stream, ID{}, func(messages []Message) error {
		for range messages {
			received()
		}
		return nil
	})
}

// inTopics keeps each stream in one partition, which it shares with other streams if keyed is set.
type inTopics struct {
	node     *stele.Node
	producer *stele.Producer
	keyed    bool
}

func openTopics(b *testing.B, node *stele.Node, names []string, partitions uint32) inTopics {
	for _, name := range names {
		_, err := node.CreateTopic(b.Context(), name, stele.TopicConfig{
			Partitions: partitions,
			Retention:  stele.Retention{Age: 30 * 24 * time.Hour},
		})
		require.NoError(b, err)
	}

	producer, err := node.NewProducer(stele.ProducerConfig{})
	require.NoError(b, err)
	return inTopics{node: node, producer: producer, keyed: partitions > 1}
}

func openTopicEach(b *testing.B, node *stele.Node, streams []string) design {
	return openTopics(b, node, streams, 1)
}

func openKeyedTopic(b *testing.B, node *stele.Node, _ []string) design {
	return openTopics(b, node, []string{"streams"}, keyedPartitions)
}

// locate returns a stream's partition, and the key of its records.
func (d inTopics) locate(stream string) (stele.TopicPartition, []byte) {
	if !d.keyed {
		return stele.TopicPartition{Topic: stream}, nil
	}
	key := []byte(stream)
	return stele.TopicPartition{Topic: "streams", Partition: stele.PartitionOf(key, keyedPartitions)}, key
}

func (d inTopics) append(ctx context.Context, stream string, value []byte) error {
	partition, key := d.locate(stream)
	_, err := d.producer.Produce(ctx, partition.Topic, stele.Record{Key: key, Value: value})
	return err
}

// newest scans a shared partition from its start, since a quiet stream's messages may be anywhere in it.
func (d inTopics) newest(ctx context.Context, stream string) (int, error) {
	partition, key := d.locate(stream)
	ranges, err := d.node.Offsets(ctx, partition.Topic)
	if err != nil {
		return 0, err
	}

	end := ranges[partition.Partition].End
	start := stele.FromStart()
	if !d.keyed {
		start = stele.FromOffset(end - pageLength)
	}
	reader, err := d.node.NewReader(ctx, partition, start)
	if err != nil {
		return 0, err
	}
	defer reader.Close()

	found := 0
	for record, err := range reader.Records(ctx) {
		if err != nil {
			return 0, err
		}
		if string(record.Key) == string(key) {
			found++
		}
		if record.Offset == end-1 {
			break
		}
	}
	return min(found, pageLength), nil
}

func (d inTopics) follow(ctx context.Context, stream string, received func()) error {
	partition, key := d.locate(stream)
	reader, err := d.node.NewReader(ctx, partition, stele.FromStart())
	if err != nil {
		return err
	}
	defer reader.Close()

	for record, err := range reader.Records(ctx) {
		if err != nil {
			return err
		}
		if string(record.Key) == string(key) {
			received()
		}
	}
	return errors.New("the reader has ended")
}

func openNode(b *testing.B, dir string) *stele.Node {
	node, err := stele.Open(b.Context(), stele.Config{Dir: dir})
	require.NoError(b, err)
	b.Cleanup(node.Abort)
	require.NoError(b, node.WaitReady(b.Context()))
	return node
}

func streamNames(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("room-%04d", i))
	}
	return names
}

// randomValue returns bytes that do not compress.
func randomValue() []byte {
	value := make([]byte, valueBytes)
	rand.Read(value)
	return value
}

// measure reports the elapsed time and the process's CPU time for each of the n operations of f.
func measure(b *testing.B, unit string, n int, f func()) {
	cpuTime := func() time.Duration {
		var usage syscall.Rusage
		require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
		return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}

	start := time.Now()
	used := cpuTime()
	f()
	b.ReportMetric(float64(time.Since(start).Microseconds())/float64(n), "µs/"+unit)
	b.ReportMetric(float64((cpuTime()-used).Microseconds())/float64(n), "cpu-µs/"+unit)
}

func liveBytes() float64 {
	runtime.GC()
	runtime.GC() // empties the pools
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc + stats.StackInuse)
}

// diskBytes counts the blocks of topics and stores. It leaves out the journal and the reserve, whose sizes are bounded.
func diskBytes(b *testing.B, dir string) (total float64) {
	for _, part := range []string{"topics", "state"} {
		err := filepath.Walk(filepath.Join(dir, part), func(_ string, info fs.FileInfo, err error) error {
			if err == nil {
				total += float64(info.Sys().(*syscall.Stat_t).Blocks * 512)
			}
			return err
		})
		if !errors.Is(err, fs.ErrNotExist) {
			require.NoError(b, err)
		}
	}
	return total
}

// BenchmarkHistory creates 1,000 streams, fills them in turn from 64 callers, and reads their newest pages.
func BenchmarkHistory(b *testing.B) {
	const (
		messages = 200_000
		callers  = 64
		reads    = 500
	)
	streams := streamNames(1000)

	for _, candidate := range designs {
		b.Run(candidate.name, func(b *testing.B) {
			dir := b.TempDir()
			node := openNode(b, dir)

			var d design
			empty := liveBytes()
			measure(b, "stream", len(streams), func() { d = candidate.open(b, node, streams) })
			b.ReportMetric((liveBytes()-empty)/float64(len(streams)), "memory-B/stream")

			measure(b, "append", messages, func() {
				var next atomic.Int64
				var group errgroup.Group
				for range callers {
					group.Go(func() (err error) {
						for i := next.Add(1); i <= messages && err == nil; i = next.Add(1) {
							err = d.append(b.Context(), streams[int(i)%len(streams)], randomValue())
						}
						return err
					})
				}
				require.NoError(b, group.Wait())
			})

			measure(b, "page", reads, func() {
				for _, stream := range streams[:reads] {
					length, err := d.newest(b.Context(), stream)
					require.NoError(b, err)
					require.Equal(b, pageLength, length)
				}
			})

			require.NoError(b, node.Close(b.Context()))
			b.ReportMetric(diskBytes(b, dir)/messages, "disk-B/message")
		})
	}
}

// BenchmarkFollowers appends one message at a time to 100 streams in turn, and waits for its 50 followers.
func BenchmarkFollowers(b *testing.B) {
	const (
		perStream = 50
		rounds    = 3
	)
	streams := streamNames(100)

	for _, candidate := range designs {
		b.Run(candidate.name, func(b *testing.B) {
			d := candidate.open(b, openNode(b, b.TempDir()), streams)

			var followers, undelivered sync.WaitGroup
			ctx, cancel := context.WithCancel(b.Context())
			defer followers.Wait()
			defer cancel()
			for i := range perStream * len(streams) {
				followers.Go(func() {
					err := d.follow(ctx, streams[i%len(streams)], undelivered.Done)
					assert.Error(b, ctx.Err(), "a follower has ended: %v", err)
				})
			}

			round := func() {
				for _, stream := range streams {
					undelivered.Add(perStream)
					require.NoError(b, d.append(ctx, stream, randomValue()))
					undelivered.Wait()
				}
			}
			round() // every follower has begun after this

			measure(b, "message", rounds*len(streams), func() {
				for range rounds {
					round()
				}
			})
		})
	}
}
