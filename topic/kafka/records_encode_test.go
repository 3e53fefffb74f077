package kafka

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
)

func TestFetchCompression(t *testing.T) {
	// A span is a batch of a response: its first offset, number of records and codec.
	type span [3]int
	spansOf := func(t *testing.T, p kmsg.FetchResponseTopicPartition) (spans []span) {
		require.Zero(t, p.ErrorCode)
		for rest := p.RecordBatches; len(rest) > 0; {
			n := offLeaderEpoch + be.Uint32(rest[offLength:])
			b, err := parseBatch(rest[:n])
			require.NoError(t, err)
			records, err := new(decompressor).decompress(b.codec(), b[batchHeader:], 1<<20)
			require.NoError(t, err)
			require.Equal(t, b.count(), len(records)/1000)
			spans, rest = append(spans, span{int(be.Uint64(b)), b.count(), b.codec()}), rest[n:]
		}
		return spans
	}
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		f.create("two", stele.TopicConfig{Partitions: 2})
		c, plain := f.dial(0), batchOf(valuesOf(10, 1000)...)
		for p := range int32(2) {
			for _, b := range [][]byte{plain, compressed(plain, codecSnappy), compressed(plain, codecZstd), plain, plain} {
				require.Zero(t, outcomeOf(c.do(produceRequest("two", p, b))).code)
			}
		}
		for software, codec := range map[string]int{"": codecGzip, "apache-kafka-java": codecGzip, "kgo": codecSnappy, "sarama": codecSnappy} {
			named := f.dial(0)
			named.do(&kmsg.ApiVersionsRequest{ClientSoftwareName: software})
			for _, version := range []int16{apis[kmsg.Fetch].min, apis[kmsg.Fetch].max} {
				req := fetchRequest("two", 0)
				req.Version = version
				require.Equal(t, []span{{0, 10, codecNone}, {10, 10, codec}, {20, 10, codec}, {30, 20, codecNone}},
					spansOf(t, fetched(named.do(req))[0]), software)
			}
		}
		require.Zero(t, c.alterTopic("two", kmsg.IncrementalAlterConfigOpSet, "compression.type=uncompressed"))
		require.Equal(t, []span{{0, 50, codecNone}}, spansOf(t, fetched(c.do(fetchRequest("two", 0)))[0]))
		require.Zero(t, c.alterTopic("two", kmsg.IncrementalAlterConfigOpSet, "compression.type=lz4"))
		require.Equal(t, []span{{0, 10, codecNone}, {10, 10, codecGzip}, {20, 10, codecGzip}, {30, 20, codecNone}},
			spansOf(t, fetched(c.do(fetchRequest("two", 0)))[0]))

		// The first batch of a response is sent whatever its size, and no other is.
		req := fetchRequest("two", 13, 13)
		req.Topics[0].Partitions[0].PartitionMaxBytes, req.Topics[0].Partitions[1].PartitionMaxBytes = 1, 1
		parts := fetched(c.do(req))
		require.Equal(t, []span{{13, 7, codecGzip}}, spansOf(t, parts[0]))
		require.Empty(t, spansOf(t, parts[1]))

		req = fetchRequest("two", 0)
		for limit := int32(10_200); limit < 11_000; limit += 10 {
			req.MaxBytes = limit
			require.LessOrEqual(t, len(fetched(c.do(req))[0].RecordBatches), int(limit))
		}

		// A batch that is stored in two thirds of its size is compressed too.
		f.create("dense", stele.TopicConfig{})
		dense := noise(10, 1000)
		for _, r := range dense {
			clear(r.Value[650:])
		}
		require.Zero(t, c.produce("dense", compressed(batchOf(dense...), codecGzip)).code)
		require.Equal(t, []span{{0, 10, codecGzip}}, spansOf(t, fetched(c.do(fetchRequest("dense", 0)))[0]))

		// Repeats beyond gzip's window make a batch small on disk, but not in a response.
		repeats := batchOf(slices.Repeat(noise(1, 40<<10), 10)...)
		for _, b := range [][]byte{plain, compressed(repeats, codecZstd)} {
			require.Zero(t, c.produce("t", b).code)
		}
		require.Zero(t, c.alterTopic("t", kmsg.IncrementalAlterConfigOpSet, "compression.type=zstd"))
		req = fetchRequest("t", 0)
		req.MaxBytes = 200 << 10
		require.Equal(t, []span{{0, 10, codecNone}}, spansOf(t, fetched(c.do(req))[0]))
	})
}
