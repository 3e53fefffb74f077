package scan_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/transport"
)

func TestACursorHasTheStartOfEveryPartition(t *testing.T) {
	run(t, 1, stele.TopicConfig{Partitions: 2}, func(t *testing.T, f *fixture) {
		f.write("orders", 2, 0, 1)
		f.trim("orders", 1, 1)
		r := f.open(stele.TopicReaderConfig{Topics: orders})
		r.Close()

		cfg := stele.TopicReaderConfig{Topics: orders, Cursor: r.Cursor(), StopAtEnd: true}
		require.Len(t, f.read(f.open(cfg), -1), 3, "what was removed before the reader began is no gap")

		f.trim("orders", 1, 2)
		require.Len(t, f.read(f.open(cfg), -1), 2, "nor is an older record of a partition that had lost some")

		f.write("orders", 1, 1)
		f.trim("orders", 1, 3)
		require.ErrorAs(t, lastError(f.Ctx, f.open(cfg)), new(*stele.OutOfRangeError), "a newer record")

		cfg.SkipRemoved = true
		require.Len(t, f.read(f.open(cfg), -1), 2)
	})
}

func TestACursorIsPromisedAllOfACompletePartition(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		f.write("orders", 2, 0)
		r := f.open(stele.TopicReaderConfig{Topics: orders})
		r.Close()

		f.trim("orders", 0, 1)
		r = f.open(stele.TopicReaderConfig{Topics: orders, Cursor: r.Cursor()})
		require.ErrorAs(t, firstError(f.Ctx, r), new(*stele.OutOfRangeError))
	})
}

func TestACursorThatHasPassedARecordAllowsNoGap(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		f.write("orders", 4, 0)
		f.trim("orders", 0, 1)
		r := f.open(stele.TopicReaderConfig{Topics: orders})
		f.read(r, 1)
		r.Close()

		f.trim("orders", 0, 3)
		r = f.open(stele.TopicReaderConfig{Topics: orders, Cursor: r.Cursor()})
		require.ErrorAs(t, firstError(f.Ctx, r), new(*stele.OutOfRangeError))
	})
}

// Up to 0.9.0, a cursor had no offset in a partition that its reader had not reached.
func TestAnOldCursorBeginsAtTheOldestRecord(t *testing.T) {
	run(t, 1, stele.TopicConfig{Partitions: 2}, func(t *testing.T, f *fixture) {
		values := f.write("orders", 2, 0, 1)
		f.trim("orders", 1, 1)
		topic, err := f.Current().DescribeTopic(f.Ctx, "orders")
		require.NoError(t, err)

		cursor := fetch.FormatCursor([]*fetch.Progress{{
			Name:        "orders",
			Incarnation: topic.Incarnation,
			Positions:   []ext.Position{{Mark: ext.Mark{Offset: 2}, Guard: 1}, ext.Oldest()},
		}})
		r := f.open(stele.TopicReaderConfig{Topics: orders, Cursor: stele.Cursor(cursor), StopAtEnd: true})
		require.Equal(t, values[3:], f.read(r, -1))
	})
}

// A slowReads transport delays the reads of records.
type slowReads struct{ transport.Transport }

func (s slowReads) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if method == wire.MethodFetch {
		time.Sleep(time.Second)
	}
	return s.Transport.Call(ctx, to, method, req)
}

func TestRetentionMayOvertakeTheFirstRead(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		far := f.Connect(func(cfg *stele.ClientConfig) { cfg.Transport = slowReads{cfg.Transport} })
		open := func() *stele.TopicReader {
			r, err := far.NewTopicReader(f.Ctx, stele.TopicReaderConfig{Topics: orders})
			require.NoError(t, err)
			t.Cleanup(r.Close)
			return r
		}

		values := f.write("orders", 4, 0)
		f.trim("orders", 0, 1)
		r := open()
		f.trim("orders", 0, 2)
		require.Equal(t, values[2:], f.read(r, 2))

		r = open()
		f.write("orders", 2, 0)
		f.trim("orders", 0, 5)
		require.ErrorAs(t, firstError(f.Ctx, r), new(*stele.OutOfRangeError), "a record that is newer than the reader")
		virtual.Sleep(2 * time.Second)
	})
}

// A slowOffsets transport delays the requests for offsets.
type slowOffsets struct{ transport.Transport }

func (s slowOffsets) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if method == wire.MethodOffsets {
		time.Sleep(80 * time.Millisecond)
	}
	return s.Transport.Call(ctx, to, method, req)
}

func TestATightDeadlineStillFixesTheStart(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		far := f.Connect(func(cfg *stele.ClientConfig) { cfg.Transport = slowOffsets{cfg.Transport} })
		cfg := stele.TopicReaderConfig{Topics: orders, StopAtEnd: true}
		f.OK(far.NewTopicReader(f.Within(100*time.Millisecond), cfg))

		cfg.StopAtEnd = false
		r, err := far.NewTopicReader(f.Within(50*time.Millisecond), cfg)
		require.NoError(t, err)
		r.Close()
		cfg.Cursor = r.Cursor()

		f.write("orders", 2, 0)
		f.trim("orders", 0, 1)
		require.ErrorAs(t, firstError(f.Ctx, f.open(cfg)), new(*stele.OutOfRangeError))
	})
}

func TestOffsetZeroOfAnEmptyCompactedTopicNeedsNoTombstone(t *testing.T) {
	run(t, 1, stele.TopicConfig{Compact: true, TombstoneAge: time.Second}, func(t *testing.T, f *fixture) {
		open := func(start stele.Start) *stele.Reader {
			r, err := f.Current().NewReader(f.Ctx, stele.TopicPartition{Topic: "orders"}, start)
			require.NoError(t, err)
			return r
		}
		fromZero := open(stele.FromOffset(0))
		f.put("a", []byte("1"))
		fromEnd := open(stele.FromEnd())

		f.put("a", nil)
		f.put("b", []byte("2"))
		virtual.Sleep(15 * time.Second)

		f.OK(fromZero.Fetch(f.Ctx, 1))
		_, err := fromEnd.Fetch(f.Ctx, 1)
		require.ErrorIs(t, err, stele.ErrMissedDelete)
	})
}

func TestAnUnavailablePartitionBeginsLater(t *testing.T) {
	run(t, 3, stele.TopicConfig{Partitions: 3, Replicas: 1}, func(t *testing.T, f *fixture) {
		f.write("orders", 2, 0, 1, 2)
		for p := range uint32(3) {
			f.trim("orders", p, 1)
		}
		f.Stop(2)

		began := time.Now()
		r := f.open(stele.TopicReaderConfig{Topics: orders})
		f.read(r, 2)
		require.Less(t, time.Since(began), 200*time.Millisecond)

		f.Until("the node is known to be down", func() bool {
			began := time.Now()
			other := f.open(stele.TopicReaderConfig{Topics: orders})
			other.Close()
			other.Cursor()
			return time.Since(began) < 100*time.Millisecond
		})

		f.Restart(2)
		f.read(r, 1)
	})
}

// A cursor travels in headers and URLs.
func TestACursorIsNoLongerIfAnOffsetNamesTheStart(t *testing.T) {
	run(t, 1, stele.TopicConfig{Partitions: 4}, func(t *testing.T, f *fixture) {
		fromStart := f.open(stele.TopicReaderConfig{Topics: orders})
		fromZero := f.open(stele.TopicReaderConfig{Topics: orders, Start: stele.FromOffset(0)})
		require.Equal(t, fromStart.Cursor(), fromZero.Cursor())
	})
}
