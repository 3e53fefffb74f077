package topic_test

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A backlog is a partition of 10,000 records of 100 bytes, each of which holds its offset.
type backlog struct {
	*testing.T
	local, remote *rig.Node // with the only replica, and without
}

func withBacklog(t *testing.T, codec topic.Codec, perBatch int, test func(backlog)) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 3, 1)
		c.Segment = 4 << 20 // a fetch ends with its segment
		c.StartAll()
		c.WaitCaughtUp()

		created, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Replicas: 1})
		require.NoError(t, err)
		leader := created.Partitions[0].Replicas[0].Node

		p := rig.NewProducer(t, c.Node(leader), topic.ProducerConfig{Codec: codec})
		var records []topic.Record
		for i := range 10_000 {
			if records = append(records, rig.Record(fmt.Sprintf("%100d", i))); len(records) == perBatch {
				_, err := p.Produce(t.Context(), "orders", records...)
				require.NoError(t, err)
				records = nil
			}
		}
		test(backlog{T: t, local: c.Node(leader), remote: c.Node(leader%3 + 1)})
	})
}

func (b backlog) open(n *rig.Node) *topic.Reader {
	r, err := n.Topics.NewReader(b.Context(), rig.At("orders", 0), topic.FromStart())
	require.NoError(b, err)
	b.Cleanup(r.Close)
	return r
}

// take reads the next n records with one call of Records, and checks them.
func (b backlog) take(r *topic.Reader, n int) {
	want := r.Offset()
	end := want + storage.Offset(n)
	for record, err := range r.Records(b.Context()) {
		if err != nil || record.Offset != want || string(record.Value) != fmt.Sprintf("%100d", want) {
			b.Fatalf("got %q at offset %d, and the error %v; want offset %d", record.Value, record.Offset, err, want)
		}
		clear(record.Value) // it is the caller's
		if want++; want == end {
			break
		}
	}
	require.Equal(b, end, r.Offset())
}

// firstError returns the error, if any, that a call of Records begins with.
func firstError(ctx context.Context, r *topic.Reader) error {
	for _, err := range r.Records(ctx) {
		return err
	}
	return nil
}

// bytesAllocated returns the least that f allocates in three runs, since other goroutines count too.
func bytesAllocated(f func()) uint64 {
	least := ^uint64(0)
	for range 3 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		f()
		runtime.ReadMemStats(&after)
		least = min(least, after.TotalAlloc-before.TotalAlloc)
	}
	return least
}

func TestOneRecordPerCallCostsAboutAsMuchAsOneLoop(t *testing.T) {
	for codec, perBatch := range map[topic.Codec]int{topic.CodecNone: 100, topic.CodecS2: 5000} {
		withBacklog(t, codec, perBatch, func(b backlog) {
			for _, n := range []*rig.Node{b.local, b.remote} {
				loop := bytesAllocated(func() { b.take(b.open(n), 1000) })
				calls := bytesAllocated(func() {
					r := b.open(n)
					for range 1000 {
						b.take(r, 1)
					}
				})
				b.Logf("%v: %d bytes in one loop, %d in 1,000 calls", codec, loop, calls)
				require.Less(b, calls, 3*loop)
			}
		})
	}
}

func TestAShortPageFetchesLittle(t *testing.T) {
	withBacklog(t, topic.CodecNone, 100, func(b backlog) {
		for _, n := range []*rig.Node{b.local, b.remote} {
			page := bytesAllocated(func() { b.take(b.open(n), 50) })
			b.Logf("%d bytes", page)
			require.Less(b, page, uint64(300<<10))
		}

		// A long read must not go on in small steps.
		before := b.remote.Topics.Stats().FetchedAway
		b.take(b.open(b.remote), 9000)
		require.EqualValues(b, 2, b.remote.Topics.Stats().FetchedAway-before)
	})
}

func TestALaterCallDoesNotStopAtAnOldHighWatermark(t *testing.T) {
	withBacklog(t, topic.CodecNone, 100, func(b backlog) {
		p := rig.NewProducer(b.T, b.local, topic.ProducerConfig{})
		end := storage.Offset(10_000)
		for _, n := range []*rig.Node{b.local, b.remote} {
			r := b.open(n)
			b.take(r, int(end)-10)
			_, err := p.Produce(b.Context(), "orders", rig.Record(fmt.Sprintf("%100d", end)))
			require.NoError(b, err)
			end++

			for r.Offset() < r.HighWatermark() {
				b.take(r, 1)
			}
			require.Equal(b, end, r.Offset())
		}
	})
}

func TestAReaderAtExpiringRecordsFetchesAheadOfRetention(t *testing.T) {
	withBacklog(t, topic.CodecNone, 100, func(b backlog) {
		trim := func(before storage.Offset) {
			require.NoError(b, b.local.Topics.DeleteRecords(b.Context(), rig.At("orders", 0), before))
		}
		trim(100)

		r := b.open(b.local)
		for record, err := range r.Records(b.Context()) {
			require.NoError(b, err)
			if record.Offset == 100 {
				trim(2000) // about 200 KB
			}
			if record.Offset == 9999 {
				break
			}
		}
	})
}

func TestRecordsContinuesAtTheReadersOffset(t *testing.T) {
	withBacklog(t, topic.CodecS2, 100, func(b backlog) {
		for _, n := range []*rig.Node{b.local, b.remote} {
			r := b.open(n)
			fetch := func() {
				from := r.Offset()
				view, err := r.Fetch(b.Context(), 1)
				require.NoError(b, err)
				require.True(b, view.Next())
				require.Equal(b, from, view.Offset())
				require.Equal(b, view.End(), r.Offset())
			}

			b.take(r, 10)
			fetch()
			b.take(r, 100) // to the end of a batch
			b.take(r, 10)

			for range r.Records(b.Context()) {
				fetch()
				break
			}
			b.take(r, 10)

			// The context ends in the middle of a loop.
			ctx, cancel := context.WithCancel(b.Context())
			var none context.Context
			from := r.Offset()
			for _, err := range r.Records(ctx) {
				require.Equal(b, ctx.Err() != nil, err != nil)
				cancel()
			}
			cancel()
			require.ErrorIs(b, firstError(ctx, r), context.Canceled)
			require.ErrorIs(b, firstError(none, r), topic.ErrNoContext)
			require.Equal(b, from+1, r.Offset())
			b.take(r, 10)

			rig.Pass(time.Minute)
			b.take(r, 10)

			r.Close()
			require.ErrorIs(b, firstError(b.Context(), r), topic.ErrClosed)
		}
	})
}

func TestALaterCallOfRecordsNoticesDeletions(t *testing.T) {
	withBacklog(t, topic.CodecNone, 100, func(b backlog) {
		local := b.open(b.local)
		remote := b.open(b.remote)
		b.take(local, 10)
		b.take(remote, 10)
		require.NoError(b, b.local.Topics.DeleteRecords(b.Context(), rig.At("orders", 0), 20))

		var gap *topic.OutOfRangeError
		require.ErrorAs(b, firstError(b.Context(), local), &gap)
		rig.Pass(time.Second)
		require.ErrorAs(b, firstError(b.Context(), remote), &gap)
		require.EqualValues(b, 10, gap.Offset)

		r := b.open(b.remote)
		b.take(r, 10)
		require.NoError(b, b.remote.Topics.DeleteTopic(b.Context(), "orders"))
		require.ErrorIs(b, firstError(b.Context(), r), topic.ErrTopicDeleted)
	})
}
