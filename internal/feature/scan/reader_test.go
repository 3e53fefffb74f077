package scan_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/transport"
)

func TestMain(m *testing.M) { testmain.Run(m) }

type fixture struct {
	*feature.Fixture
	written int
}

var orders = []string{"orders"}

func run(t *testing.T, nodes int, cfg stele.TopicConfig, test func(*testing.T, *fixture), configure ...func(*stele.Config)) {
	virtual.Test(t, func(t *testing.T) {
		f := &fixture{Fixture: feature.Start(t, nodes, configure...)}
		f.Create("orders", cfg)
		f.OK(f.Node(0).Offsets(f.Ctx, "orders")) // waits for the cluster version
		test(t, f)
	})
}

// write appends a compressed batch of n unique values to each of the partitions.
func (f *fixture) write(name string, n int, partitions ...uint32) (values []string) {
	for _, partition := range partitions {
		var records []stele.Record
		for range n {
			f.written++
			v := fmt.Sprintf("%0100d", f.written)
			values, records = append(values, v), append(records, stele.Record{Key: []byte(v), Value: []byte(v)})
		}
		f.WriteWith(stele.ProducerConfig{Codec: stele.CodecS2}, name, partition, records...)
	}
	return values
}

func (f *fixture) open(cfg stele.TopicReaderConfig) *stele.TopicReader {
	r, err := f.Node(0).NewTopicReader(f.Ctx, cfg)
	require.NoError(f, err)
	return r
}

// read returns the next n values, or all if n is negative.
func (f *fixture) read(r *stele.TopicReader, n int) (values []string) {
	f.Helper()
	var kept []stele.TopicRecord
	for record, err := range r.Records(f.Ctx) {
		require.NoError(f, err)
		if kept = append(kept, record); len(kept) == n {
			break
		}
	}
	next := map[stele.TopicPartition]stele.Offset{}
	for _, record := range kept {
		p := stele.TopicPartition{Topic: record.Topic, Partition: record.Partition}
		require.GreaterOrEqual(f, record.Offset, next[p])
		next[p], values = record.Offset+1, append(values, string(record.Value))
	}
	return values
}

func firstError(ctx context.Context, r *stele.TopicReader) error {
	for _, err := range r.Records(ctx) {
		return err
	}
	return nil
}

func lastError(ctx context.Context, r *stele.TopicReader) (err error) {
	for _, err = range r.Records(ctx) {
	}
	return err
}

func TestStopAtEndAndResume(t *testing.T) {
	run(t, 3, stele.TopicConfig{Partitions: 4, Replicas: 1}, func(t *testing.T, f *fixture) {
		f.Create("other", stele.TopicConfig{})
		want := append(f.write("orders", 10, 0, 1, 2, 0), f.write("other", 10, 0)...)
		ranges, err := f.Node(1).Offsets(f.Ctx, "orders")
		require.NoError(t, err)
		require.Equal(t, []stele.OffsetRange{{End: 20}, {End: 10}, {End: 10}, {}}, ranges)

		cfg := stele.TopicReaderConfig{Topics: []string{"orders", "other"}, StopAtEnd: true}
		whole, tail := f.open(cfg), f.open(stele.TopicReaderConfig{Topics: orders, Start: stele.FromEnd()})
		later := f.write("orders", 3, 0, 1, 2, 3)
		require.ElementsMatch(t, want, append(f.read(whole, 3), f.read(whole, -1)...))
		require.ElementsMatch(t, later, f.read(tail, len(later)))

		var got []string
		for range 10 {
			r := f.open(cfg)
			got = append(got, f.read(r, 7)...)
			r.Close()
			cfg.Cursor = r.Cursor()
			require.ErrorIs(t, firstError(f.Ctx, r), stele.ErrClosed)
		}
		require.ElementsMatch(t, append(want, later...), got)
		f.Kill(0)
		require.ErrorIs(t, firstError(f.Ctx, tail), stele.ErrClosed)
	})
}

func TestRefusals(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		f.write("orders", 5, 0)
		r := f.open(stele.TopicReaderConfig{Topics: orders})
		f.read(r, 5)
		require.NoError(t, f.Node(0).DeleteTopic(f.Ctx, "orders"))
		require.ErrorIs(t, firstError(f.Ctx, r), stele.ErrTopicDeleted)
		_, err := f.Node(0).Offsets(f.Ctx, "orders")
		require.ErrorIs(t, err, stele.ErrTopicNotFound)
		f.Create("orders", stele.TopicConfig{})
		f.write("orders", 9, 0)
		for _, c := range []struct {
			cfg  stele.TopicReaderConfig
			want any
		}{
			{stele.TopicReaderConfig{Topics: orders, Cursor: r.Cursor()}, new(*stele.StaleCursorError)},
			{stele.TopicReaderConfig{Topics: orders, Start: stele.FromOffset(10)}, new(*stele.OutOfRangeError)},
			{stele.TopicReaderConfig{Topics: orders, Cursor: "5"}, new(*stele.InvalidError)},
			{stele.TopicReaderConfig{Topics: []string{"other"}, Cursor: r.Cursor()}, new(*stele.InvalidError)},
			{stele.TopicReaderConfig{Topics: []string{"orders", "orders"}}, new(*stele.InvalidError)},
			{stele.TopicReaderConfig{Topics: []string{"a b"}}, new(*stele.InvalidError)},
			{stele.TopicReaderConfig{}, new(*stele.InvalidError)},
		} {
			_, err := f.Node(0).NewTopicReader(f.Ctx, c.cfg)
			require.ErrorAs(t, err, c.want)
			require.ErrorIs(t, err, stele.ErrRefused)
		}
	})
}

// A hangingTransport never answers fetches sent to addr while hang is set.
type hangingTransport struct {
	transport.Transport
	addr string
	hang *atomic.Bool
}

func (h hangingTransport) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if to == h.addr && method == "topic.fetch" && h.hang.Load() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return h.Transport.Call(ctx, to, method, req)
}

func TestUnavailablePartitionDoesNotStallOthers(t *testing.T) {
	var hang atomic.Bool
	run(t, 3, stele.TopicConfig{Partitions: 9, Replicas: 1}, func(t *testing.T, f *fixture) {
		var up, down []string
		var healthy uint32
		for p := range uint32(9) {
			values := f.write("orders", 2, p)
			if f.Leader("orders", p) == 2 {
				down = append(down, values...)
			} else {
				up, healthy = append(up, values...), p
			}
		}
		require.NotEmpty(t, down)
		hang.Store(true)
		early, opened := f.open(stele.TopicReaderConfig{Topics: orders}), time.Now()
		require.ElementsMatch(t, up, f.read(early, len(up)))
		more := f.write("orders", 1, healthy)
		require.Equal(t, more, f.read(early, 1))
		require.Less(t, time.Since(opened), time.Second)
		up = append(up, more...)
		hang.Store(false)

		f.Partition(2)
		f.MetadataLeader()
		r := f.open(stele.TopicReaderConfig{Topics: orders, StopAtEnd: true})
		began := time.Now()
		require.ElementsMatch(t, up, f.read(r, len(up)))
		require.Less(t, time.Since(began), time.Second)
		short, cancel := context.WithTimeout(f.Ctx, time.Second)
		defer cancel()
		require.ErrorIs(t, firstError(short, r), context.DeadlineExceeded)
		f.Heal()
		require.ElementsMatch(t, down, f.read(r, -1))
		require.ElementsMatch(t, down, f.read(early, len(down)))
	}, func(cfg *stele.Config) {
		cfg.Transport = hangingTransport{cfg.Transport, cfg.InitialMembers[2].Addr, &hang}
	})
}

func TestReadAheadIsIndependentOfPartitionCount(t *testing.T) {
	var reads atomic.Int64
	run(t, 1, stele.TopicConfig{Partitions: 40}, func(t *testing.T, f *fixture) {
		for p := range uint32(40) {
			f.pad(p, 1, 250<<10)
		}
		r := f.open(stele.TopicReaderConfig{Topics: orders, StopAtEnd: true})
		f.read(r, 1)
		synctest.Wait()
		require.InDelta(t, 9, reads.Load(), 1, "2 MiB, and one read")
		require.Len(t, f.read(r, -1), 39)
		require.EqualValues(t, 40, reads.Load())
	}, func(cfg *stele.Config) {
		leastMemory(cfg)
		cfg.Trace = func(ctx context.Context, op stele.Operation) (context.Context, func(error)) {
			if op.Name == topic.OpFetch {
				reads.Add(1)
			}
			return ctx, func(error) {}
		}
	})
}

func TestRetentionPassesReader(t *testing.T) {
	run(t, 1, stele.TopicConfig{Partitions: 3, Retention: stele.Retention{Age: 5 * time.Second}}, func(t *testing.T, f *fixture) {
		for p := range uint32(3) {
			f.pad(p, 4, 200<<10) // one batch fills a reader's buffer
		}
		cfg := stele.TopicReaderConfig{Topics: orders, StopAtEnd: true}
		f.open(cfg) // takes a share of the memory
		partial, unread := f.open(cfg), f.open(cfg)
		f.read(partial, 1)
		time.Sleep(20 * time.Second)
		want := f.write("orders", 1, 0, 1, 2)

		cursors := []stele.Cursor{unread.Cursor(), partial.Cursor()}
		require.ErrorAs(t, lastError(f.Ctx, unread), new(*stele.OutOfRangeError), "not all partitions were read ahead")

		for _, cfg.Cursor = range cursors {
			cfg.SkipRemoved = false
			require.ErrorAs(t, lastError(f.Ctx, f.open(cfg)), new(*stele.OutOfRangeError))
			cfg.SkipRemoved = true
			require.ElementsMatch(t, want, f.read(f.open(cfg), -1))
		}
	}, leastMemory)
}

// leastMemory leaves 2 MiB for the buffers of all readers.
func leastMemory(cfg *stele.Config) { cfg.MemoryBytes = 128 << 20 }

// pad appends a batch of n records of the given size to a partition of "orders".
func (f *fixture) pad(partition uint32, n, size int) {
	p, err := f.Node(0).NewProducer(stele.ProducerConfig{})
	require.NoError(f, err)
	defer p.Close(f.Ctx)
	_, err = p.ProduceTo(f.Ctx, "orders", partition, slices.Repeat([]stele.Record{{Value: make([]byte, size)}}, n)...)
	require.NoError(f, err)
}

func (f *fixture) put(key string, value []byte) {
	p, err := f.Node(0).NewProducer(stele.ProducerConfig{})
	require.NoError(f, err)
	defer p.Close(f.Ctx)
	_, err = p.Produce(f.Ctx, "orders", stele.Record{Key: []byte(key), Value: value})
	require.NoError(f, err)
}

func TestCompactionLeavesHoleAtEnd(t *testing.T) {
	run(t, 1, stele.TopicConfig{Compact: true}, func(t *testing.T, f *fixture) {
		f.put("fills the read-ahead", make([]byte, 600<<10))
		f.put("a", []byte("a1"))
		f.put("b", []byte("b1"))
		f.put("a", []byte("a2"))
		r := f.open(stele.TopicReaderConfig{Topics: orders, StopAtEnd: true})
		synctest.Wait()
		f.put("a", []byte("a3"))
		require.NoError(t, f.Node(0).CompactTopic(f.Ctx, "orders"))
		f.put("c", []byte("c1"))
		require.Equal(t, []string{"b1", "a3"}, f.read(r, -1)[1:])
	})
}

func TestCursorDetectsMissedDelete(t *testing.T) {
	run(t, 1, stele.TopicConfig{Compact: true, TombstoneAge: time.Second}, func(t *testing.T, f *fixture) {
		f.put("a", []byte("a1"))
		cfg := stele.TopicReaderConfig{Topics: orders, StopAtEnd: true}
		r := f.open(cfg)
		f.read(r, -1)
		f.put("a", nil)
		f.put("b", []byte("b1"))
		for len(f.read(f.open(cfg), -1)) > 1 {
			time.Sleep(time.Second)
		}
		cfg.Cursor = r.Cursor()
		require.ErrorIs(t, firstError(f.Ctx, f.open(cfg)), stele.ErrMissedDelete)
		cfg.SkipRemoved = true
		require.Equal(t, []string{"b1"}, f.read(f.open(cfg), -1))
	})
}

func TestAddedPartitions(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		f.write("orders", 2, 0)
		cfg := stele.TopicReaderConfig{Topics: orders, Start: stele.FromEnd()}
		r := f.open(cfg)
		cfg.Cursor, cfg.StopAtEnd = r.Cursor(), true
		_, err := f.Node(0).AddPartitions(f.Ctx, "orders", 3)
		require.NoError(t, err)
		want := f.write("orders", 2, 0, 1, 2)
		require.ElementsMatch(t, want, f.read(r, 6))
		require.ElementsMatch(t, want, f.read(f.open(cfg), -1))
	})
}

func TestRemovalFromOnceEmptyPartitionIsReported(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		cfg := stele.TopicReaderConfig{Topics: orders, StopAtEnd: true}
		r := f.open(cfg)
		require.Empty(t, f.read(r, -1))
		f.write("orders", 3, 0)
		require.NoError(t, f.Node(0).DeleteRecords(f.Ctx, stele.TopicPartition{Topic: "orders"}, 2))
		cfg.Cursor = r.Cursor()
		require.ErrorAs(t, firstError(f.Ctx, f.open(cfg)), new(*stele.OutOfRangeError))
	})
}

// With the larger records, the partitions do not fit into the reader's buffer together.
func TestPartitionsTakeTurns(t *testing.T) {
	for _, size := range []int{10, 4000} {
		const partitions, each = 4, 200
		run(t, 1, stele.TopicConfig{Partitions: partitions}, func(t *testing.T, f *fixture) {
			for p := range uint32(partitions) {
				f.pad(p, each, size)
			}
			r := f.open(stele.TopicReaderConfig{Topics: orders, StopAtEnd: true})
			f.pad(0, 1, 1) // beyond the end
			var counts [partitions]stele.Offset
			for record, err := range r.Records(f.Ctx) {
				require.NoError(t, err)
				require.Equal(t, counts[record.Partition], record.Offset)
				require.Less(t, record.Offset-slices.Min(counts[:]), stele.Offset(each/4), "size %d", size)
				counts[record.Partition]++
				time.Sleep(10 * time.Millisecond)
			}
			require.Equal(t, slices.Repeat([]stele.Offset{each}, partitions), counts[:])
		}, leastMemory)
	}
}
