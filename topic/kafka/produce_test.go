package kafka

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic"
)

func TestIdempotenceSurvivesTheLeader(t *testing.T) {
	run(t, 3, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0, 1, 2)
		old := f.Leader("t", 0)
		c := f.dial(old)
		id := c.producerID()
		require.Equal(t, outcome{-1, errNotLeader}, f.dial((old+1)%3).produce("t", sequenced(id, 0, 0, 2)))
		var req kmsg.Request
		for i := range int32(5) {
			req = produceRequest("t", 0, sequenced(id, 0, 2*i, 2))
			c.send(req)
		}
		for i := range int64(5) {
			require.Equal(t, outcome{2 * i, 0}, outcomeOf(c.receive(req)))
		}

		f.Kill(old)
		leader := f.Leader("t", 0)
		c = f.dial(leader)
		for i := range int32(10) { // five are repeated
			require.Equal(t, outcome{2 * int64(i), 0}, c.produce("t", sequenced(id, 0, 2*i, 2)))
		}
		require.Equal(t, outcome{-1, errOutOfOrderSequence}, c.produce("t", sequenced(id, 0, 0, 2)))
		require.Equal(t, outcome{-1, errOutOfOrderSequence}, c.produce("t", sequenced(id, 0, 21, 2)))
		require.Equal(t, outcome{-1, errOutOfOrderSequence}, c.produce("t", sequenced(id, 0, 19, 2)))
		require.Equal(t, outcome{20, 0}, c.produce("t", sequenced(id, 1, 0, 1)))
		require.Equal(t, outcome{-1, errInvalidProducerEpoch}, c.produce("t", sequenced(id, 0, 20, 1)))
		require.Equal(t, outcome{-1, errInvalidRecord}, c.produce("t", sequenced(id^1<<40, 0, 0, 1)))
		require.Equal(t, 21, f.end(leader, "t"))
	})
}

func TestProducerOutlivesItsTopic(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		c := f.dial(0)
		id := c.producerID()
		require.Equal(t, outcome{0, 0}, c.produce("t", sequenced(id, 0, 0, 2)))
		require.NoError(t, f.Node(0).DeleteTopic(f.ctx, "t"))
		require.Equal(t, outcome{-1, errUnknownTopicOrPartition}, c.produce("t", sequenced(id, 0, 2, 2)))
		f.create("t", stele.TopicConfig{})
		require.Equal(t, outcome{-1, errNotLeader}, c.produce("t", sequenced(id, 0, 4, 2)), "it would overtake the refused batch")
		for range 2 {
			require.Equal(t, outcome{0, 0}, c.produce("t", sequenced(id, 0, 2, 2)))
			require.Equal(t, outcome{2, 0}, c.produce("t", sequenced(id, 0, 4, 2)))
		}
		require.Equal(t, outcome{-1, errOutOfOrderSequence}, c.produce("t", sequenced(id, 0, 0, 2)), "it is not in this topic")
		require.Equal(t, outcome{-1, errOutOfOrderSequence}, c.produce("t", sequenced(id, 0, 7, 2)))
	})
}

func TestForgottenProducer(t *testing.T) {
	// Each makes partition 0 of "t" forget its producers.
	causes := map[string]func(*testing.T, *fixture){
		"evicted": func(t *testing.T, f *fixture) {
			info, err := f.Node(0).DescribeTopic(f.ctx, "t")
			require.NoError(t, err)
			parts, err := awaitNode(f.ctx, f.Node(0))
			require.NoError(t, err)
			var b batch.Builder
			b.Reset(time.Now())
			b.Append(&stele.Record{})
			for i := range partition.MaxProducers {
				other := b.Build(batch.Info{Incarnation: info.Incarnation, Producer: topic.ProducerBatch{ID: topic.ProducerID(1e6 + i)}})
				require.NoError(t, parts.Topics.Internals().Append(f.ctx, ext.Partition{Incarnation: info.Incarnation}, other, func(stele.Offset, error) {}))
			}
		},
		"idle": func(t *testing.T, f *fixture) {
			f.Stop(0) // a day of ticks would take too long
			time.Sleep(partition.ProducerExpiry + time.Minute)
			f.Restart(0)
			f.Leader("t", 0)
			f.serve(Config{}, 0)
		},
	}
	for cause, forget := range causes {
		t.Run(cause, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fixture) {
				ctx, cancel := context.WithTimeout(t.Context(), 2*partition.ProducerExpiry)
				defer cancel()
				f.ctx = ctx
				f.serve(Config{}, 0)
				c := f.dial(0)
				id, quiet := c.producerID(), c.producerID()
				require.Equal(t, outcome{0, 0}, c.produce("t", sequenced(quiet, 0, 0, 2)))
				forget(t, f)
				c = f.dial(0)
				first := c.produce("t", batchOf(valuesOf(1, 1)...)) // follows the other appends
				require.Zero(t, first.code)
				end := first.offset + 1
				p := c.do(produceRequest("t", 0, sequenced(quiet, 0, 2, 1))).(*kmsg.ProduceResponse).Topics[0].Partitions[0]
				require.Zero(t, p.LogStartOffset)
				require.Equal(t, outcome{end, 0}, outcome{p.BaseOffset, p.ErrorCode})
				require.Equal(t, outcome{end, 0}, c.produce("t", sequenced(quiet, 0, 2, 1)))
				require.Equal(t, outcome{end + 1, 0}, c.produce("t", sequenced(id, 0, 0, 1)), "an older ID writes here for the first time")
			})
		})
	}
}

func TestLeaderWithoutQuorumAcknowledgesNothing(t *testing.T) {
	run(t, 3, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0, 1, 2)
		old := f.Leader("t", 0)
		c := f.dial(old)
		f.Partition(old)
		req := produceRequest("t", 0, batchOf(valuesOf(1, 1)...))
		req.Acks = 1
		require.Equal(t, outcome{-1, errRequestTimedOut}, outcomeOf(c.do(req)))
	})
}

func TestSequenceWraps(t *testing.T) {
	require.EqualValues(t, int64(1<<31+1), unwrap(1, 1<<31-1))
	require.EqualValues(t, 1<<31-1, unwrap(math.MaxInt32, 1<<31+1))
	require.EqualValues(t, math.MaxInt32, unwrap(math.MaxInt32, 0))

	defer func(span topic.Sequence) { sequenceSpan = span }(sequenceSpan)
	sequenceSpan = 64
	run(t, 2, func(t *testing.T, f *fixture) {
		f.create("single", stele.TopicConfig{Replicas: 1})
		leader := f.Leader("single", 0)
		for round, node := range []int{1 - leader, leader} { // forwarded, then direct
			f.serve(Config{}, node)
			c := f.dial(node)
			id := c.producerID()
			for i := range 15 {
				for range 2 {
					require.Equal(t, outcome{int64(150*round + 10*i), 0}, c.produce("single", sequenced(id, 0, int32(10*i%64), 10)))
				}
			}
		}
	})
}

func compressed(batch []byte, codec int) []byte {
	var out bytes.Buffer
	out.Write(batch[:batchHeader])
	var w io.WriteCloser
	switch codec {
	case codecGzip:
		w = gzip.NewWriter(&out)
	case codecLZ4:
		w = lz4.NewWriter(&out)
	case codecZstd:
		w, _ = zstd.NewWriter(&out, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<16))
	default:
		out.Write(s2.EncodeSnappy(nil, batch[batchHeader:]))
	}
	if w != nil {
		_, _ = w.Write(batch[batchHeader:])
		_ = w.Close()
	}
	out.Bytes()[offAttributes+1] = byte(codec)
	return resign(out.Bytes())
}

func TestBadBatchesAreRefusedWhole(t *testing.T) {
	validate := func(cfg *stele.Config) {
		cfg.Validate = func(_ context.Context, _ string, r stele.Record) error {
			if string(r.Value) == "bad" {
				return errors.New("bad value")
			}
			return nil
		}
	}
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		f.create("small", stele.TopicConfig{Compact: true, MaxBatchBytes: 4096, MaxRecordBytes: 8000})
		c, good := f.dial(0), valuesOf(2, 10)
		changed := func(at int, v byte) []byte {
			b := batchOf(good...)
			b[at] = v
			return b
		}
		type refused struct {
			batch []byte
			code  int16
		}
		cases := []refused{
			{nil, errInvalidRecord},
			{changed(batchHeader+9, 1), errCorruptMessage},
			{changed(offMagic, 1), errUnsupportedForMessageFormat},
			{resign(changed(offAttributes+1, attrTransactional)), errUnsupportedVersion},
			{resign(changed(offAttributes+1, 5)), errUnsupportedCompressionType},
			{resign(changed(offCount+3, 1)), errInvalidRecord},
			{resign(changed(offCount+3, 3)), errInvalidRecord},
			{append(batchOf(good...), batchOf(good...)...), errInvalidRecord},
			{batchOf(good[0], stele.Record{Key: []byte("k"), Value: []byte("bad")}), errInvalidRecord},
			{batchOf(good[0], stele.Record{Value: []byte("no key")}), errInvalidRecord},
			{batchOf(valuesOf(2, 4100)...), errMessageTooLarge},
			{batchOf(valuesOf(1, 8000)...), errMessageTooLarge},
		}
		for codec := codecGzip; codec <= codecZstd; codec++ {
			cases = append(cases,
				refused{compressed(batchOf(valuesOf(2, 8000)...), codec), errMessageTooLarge},
				refused{resign(changed(offAttributes+1, byte(codec))), errInvalidRecord})
		}
		for i, bad := range cases {
			require.Equal(t, outcome{-1, bad.code}, c.produce("small", bad.batch), "case %d", i)
		}
		require.Equal(t, outcome{-1, errUnknownTopicOrPartition}, c.produce("missing", batchOf(good...)))
		require.Equal(t, outcome{-1, errInvalidTopic}, c.produce("+coord", batchOf(good...)))
		require.Equal(t, outcome{-1, errUnknownTopicOrPartition}, outcomeOf(c.do(produceRequest("small", 1, batchOf(good...)))))
		require.Equal(t, outcome{0, 0}, c.produce("small", batchOf(valuesOf(1, 7900)...)))
		for codec := codecGzip; codec <= codecZstd; codec++ {
			require.Equal(t, outcome{int64(2*codec - 1), 0}, c.produce("small", compressed(batchOf(good...), codec)))
		}
	}, validate)
}

// TestLargeBatch checks native features on a batch that no native producer would make.
func TestLargeBatch(t *testing.T) {
	longtest.Skip(t)
	run(t, 1, func(t *testing.T, f *fixture) {
		const n = 40_000
		f.serve(Config{}, 0)
		node := f.Node(0)
		f.create("large", stele.TopicConfig{MaxBatchBytes: 16 << 20})
		f.create("table", stele.TopicConfig{MaxBatchBytes: 16 << 20, Compact: true})
		f.create("child", stele.TopicConfig{MaxBatchBytes: 16 << 20})
		require.NoError(t, node.Attach(f.ctx, "large", "child", stele.AttachConfig{}))
		queue, err := node.CreateQueue(f.ctx, "large", "q", stele.QueueConfig{})
		require.NoError(t, err)
		c, batch := f.dial(0), batchOf(valuesOf(n, 400)...)
		require.Equal(t, outcome{0, 0}, c.produce("large", batch))
		require.Equal(t, outcome{0, 0}, c.produce("table", batch))
		require.Equal(t, outcome{n, 0}, c.produce("table", batchOf(valuesOf(1, 1)...)))

		require.NoError(t, node.CompactTopic(f.ctx, "table"))
		for offset := int64(1); offset <= n; {
			p := fetched(c.do(fetchRequest("table", offset)))[0]
			require.EqualValues(t, offset, be.Uint64(p.RecordBatches))
			offset += int64(countOf(p))
		}
		for f.end(0, "child") < n {
			time.Sleep(time.Second)
		}
		messages, err := queue.Receive(f.ctx, 1)
		require.NoError(t, err)
		require.Len(t, messages, 1)
	})
}

// TestSmallBudget runs more, and larger, requests than the memory admits at once.
func TestSmallBudget(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{MemoryBytes: 8 << 20}, 0)
		var clients sync.WaitGroup
		for i := range 4 {
			c, size := f.dial(0), []int{1 << 20, 4 << 20}[i/3]
			clients.Go(func() {
				at := c.produce("t", batchOf(valuesOf(1, size)...))
				assert.Zero(t, at.code)
				assert.Greater(t, len(fetched(c.do(fetchRequest("t", at.offset)))[0].RecordBatches), size)
			})
		}
		clients.Wait()
		require.Equal(t, 4, f.end(0, "t"))
	})
}

func TestEveryInvalidRecordIsNamed(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		c := f.dial(0)
		require.Zero(t, c.createTopic("table", "cleanup.policy=compact"))
		keyed := stele.Record{Key: []byte("k")}
		var keyless stele.Record

		request := produceRequest("table", 0, batchOf(keyless, keyed, keyless, keyless, keyed))
		many := produceRequest("table", 0, batchOf(make([]stele.Record, 2*maxRecordErrors)...)).Topics[0]
		request.Topics = append(request.Topics, many, many)
		results := c.do(request).(*kmsg.ProduceResponse).Topics

		var named []int32
		for _, r := range results[0].Partitions[0].ErrorRecords {
			named = append(named, r.RelativeOffset)
			require.Contains(t, *r.ErrorMessage, "key")
		}
		require.Equal(t, []int32{0, 2, 3}, named)
		require.Equal(t, errInvalidRecord, results[0].Partitions[0].ErrorCode)
		require.Len(t, results[1].Partitions[0].ErrorRecords, maxRecordErrors-3)
		require.Len(t, results[2].Partitions[0].ErrorRecords, 1)
		require.Equal(t, outcome{0, 0}, c.produce("table", batchOf(keyed)), "nothing was appended")
	})
}

func TestAKafkaProducerStoresNoHeaderThatSkipsTheRecord(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		own := stele.Header{Key: "own", Value: []byte("1")}
		copied := stele.Record{Value: []byte("a"), Headers: []stele.Header{{Key: "stele-mirror-via"}, own, {Key: "stele-redrive"}}}
		require.Zero(t, f.dial(0).produce("t", batchOf(copied, copied)).code)

		got := f.Read("t")
		require.Len(t, got, 2)
		for _, r := range got {
			require.Equal(t, []stele.Header{own}, r.Headers)
		}
	})
}
