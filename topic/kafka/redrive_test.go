package kafka

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic"
)

// consume reads partition 0 up to its end as clients do, and returns the records as "offset:value".
func (c *client) consume(req *kmsg.FetchRequest) (got []string) {
	next := &req.Topics[0].Partitions[0].FetchOffset
	for {
		from := *next
		p := fetched(c.do(req))[0]
		require.Zero(c.t, p.ErrorCode)

		for rest := p.RecordBatches; len(rest) > 0; {
			n := offLeaderEpoch + be.Uint32(rest[offLength:])
			var b kmsg.RecordBatch
			require.NoError(c.t, b.ReadFrom(rest[:n]))
			require.Equal(c.t, resign(append([]byte(nil), rest[:n]...)), rest[:n])
			records, err := new(decompressor).decompress(int(b.Attributes&attrCodec), b.Records, topic.MaxRecordSize)
			require.NoError(c.t, err)

			for range b.NumRecords {
				var r kmsg.Record
				require.NoError(c.t, r.ReadFrom(records))
				records = records[nullableSize(int(r.Length)):]
				if offset := b.FirstOffset + int64(r.OffsetDelta); offset >= from && b.Attributes&attrControl == 0 {
					got = append(got, fmt.Sprintf("%d:%s", offset, r.Value))
				}
			}
			*next = b.FirstOffset + int64(b.LastOffsetDelta) + 1
			rest = rest[n:]
		}

		require.Greater(c.t, *next, from, "the fetch has not advanced")
		require.LessOrEqual(c.t, *next, p.HighWatermark)
		if *next == p.HighWatermark {
			return got
		}
	}
}

func TestAFetchPassesOverRedrivenRecords(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		c := f.dial(0)
		q := f.QueueWithLetters("t")
		write := func(words ...string) {
			var records []stele.Record
			for _, word := range words {
				records = append(records, feature.Padded(word, 1000))
			}
			f.WriteWith(stele.ProducerConfig{Codec: stele.CodecS2}, "t", 0, records...)
		}

		write("a", "b")
		f.Redrive(q, 2)
		write("c")
		f.Redrive(q, 3)
		require.Equal(t, "a b a b c a b c", f.RawText("t"))

		// A limit of one byte ends each read with its first batch.
		records := []string{"0:a", "1:b", "4:c"}
		for from, want := range [][]string{records, records[1:], records[2:], records[2:], records[2:], nil, nil, nil} {
			for _, version := range []int16{apis[kmsg.Fetch].min, apis[kmsg.Fetch].max} {
				for _, limit := range []int32{1, 1 << 20} {
					req := fetchRequest("t", int64(from))
					req.Version = version
					req.MinBytes = limit
					req.Topics[0].Partitions[0].PartitionMaxBytes = limit
					require.Equal(t, want, c.consume(req), "version %d from %d with limit %d", version, from, limit)
				}
			}
		}
	})
}

func TestTheFormOfAGapDependsOnTheVersion(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		q := f.QueueWithLetters("t")
		f.Write("t", 0, feature.Words("a")...)
		f.Redrive(q, 1)

		for version, isMarker := range map[int16]bool{lastPaddedFetch: false, lastPaddedFetch + 1: true} {
			req := fetchRequest("t", 1)
			req.Version = version

			var b kmsg.RecordBatch
			require.NoError(t, b.ReadFrom(fetched(f.dial(0).do(req))[0].RecordBatches))
			require.EqualValues(t, 1, b.NumRecords, "some clients ignore an empty batch")
			require.Equal(t, isMarker, b.Attributes&attrControl != 0, version)
			require.EqualValues(t, 1, b.FirstOffset+int64(b.LastOffsetDelta))
		}
	})
}

// Sarama ignores a batch's last offset, and advances by one for each batch that has no record for it.
func TestAPaddedGapHasABatchForEachOffsetThatFits(t *testing.T) {
	const from, end = 1, 101
	var b batch.Builder
	b.Reset(time.UnixMilli(1))
	for range end {
		b.Append(&stele.Record{Headers: []stele.Header{{Key: "stele-redrive"}}})
	}
	native := b.Build(batch.Info{})

	for room, want := range map[int]int{1 << 20: end - from, 700: 10, 1: 1} {
		out, _, err := new(converter).toKafka(nil, native, from, room, true, presentation{skipsRedriven: true, padsGaps: true})
		require.NoError(t, err)

		var lasts []int64
		for rest := out; len(rest) > 0; rest = rest[offLeaderEpoch+be.Uint32(rest[offLength:]):] {
			var padding kmsg.RecordBatch
			require.NoError(t, padding.ReadFrom(rest))
			require.EqualValues(t, from-1, padding.FirstOffset, "the client must drop the record")
			lasts = append(lasts, padding.FirstOffset+int64(padding.LastOffsetDelta))
		}

		require.Len(t, lasts, want, room)
		require.EqualValues(t, end-1, lasts[want-1], "the other clients pass the whole gap")
		for i, last := range lasts[:want-1] {
			require.EqualValues(t, from+i, last, "a client that both counts batches and reads their offsets must not overshoot")
		}
	}
}

// The first record does not fit, but the redriven one after it is read too, because a compressed batch is not divided.
func TestAGapDoesNotTakeAClientPastARecordThatDidNotFit(t *testing.T) {
	var b batch.Builder
	b.Reset(time.UnixMilli(1))
	b.Append(&stele.Record{Value: bytes.Repeat(noise(1, 40<<10)[0].Value, 10)}) // gzip does not see these repeats
	b.Append(&stele.Record{Headers: []stele.Header{{Key: "stele-redrive"}}})
	native := b.Build(batch.Info{Codec: topic.CodecZstd})

	out, full, err := new(converter).toKafka(nil, native, 0, 200<<10, false, presentation{codec: codecGzip, skipsRedriven: true})
	require.NoError(t, err)
	require.True(t, full)
	require.Empty(t, out)
}

func TestAFetchGetsTheRedrivenRecordOfACompactedTopic(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		q := f.QueueWithLetters("t")
		f.Write("t", 0, feature.Keyed("a")...)
		f.Redrive(q, 1)
		require.NoError(t, f.Current().DeleteQueue(f.ctx, "t", "q"))

		c := f.dial(0)
		require.Zero(t, c.alterTopic("t", kmsg.IncrementalAlterConfigOpSet, "cleanup.policy=compact"))
		require.NoError(t, f.Current().CompactTopic(f.ctx, "t"))
		require.Equal(t, []string{"1:a"}, c.consume(fetchRequest("t", 0)))
	})
}
