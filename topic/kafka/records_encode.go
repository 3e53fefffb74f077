package kafka

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/bits"
	"sync"
	"time"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// toKafka appends the records of native batches from an offset on to out, in at most
// room bytes. If force is set, the first batch is appended whatever its size. full
// reports that records were left out. A batch that is sent compressed is not divided.
//
// Redriven records may be passed over. If there are no others, it appends batches that
// take the client past them.
func (c *converter) toKafka(
	out, batches []byte,
	from storage.Offset,
	room int,
	force bool,
	as presentation,
) (_ []byte, full bool, err error) {
	w := batchWriter{out: out, start: -1, appendTimes: as.appendTimes}
	limit := len(out) + room
	gapEnd := from // after the last record that was passed over
	found := false // whether there is a record to send, even one that does not fit

	for len(batches) > 0 && !full {
		var b topic.Batch
		if b, batches, err = topic.ReadBatch(batches); err != nil {
			return out, false, err
		}

		size := batch.Batch(b).RecordsSize()
		first := len(w.out) == len(out)
		compress := as.codec != codecNone && len(b.Bytes()) <= size-size/8
		if (!first || (compress && !force)) && len(w.out)+len(b.Bytes()) > limit {
			full = true // the next fetch would have to decode it again
			break
		}

		if compress {
			w.close()
			w.codec = as.codec
			c.large = c.large || size > maxFetchBytes
		}

		start := len(w.out)
		for c.walk.Reset(b); !full && c.walk.Next(); {
			r := c.walk.Record()
			if as.appendTimes {
				r.Timestamp = time.UnixMilli(b.Stamp())
			}
			c.large = c.large || len(r.Value) > maxFetchBytes
			switch offset := c.walk.Offset(); {
			case offset < from:
			case as.skipsRedriven && deadletter.IsRedriven(r):
				gapEnd = offset + 1
			default:
				found = true
				full = !w.append(offset, r, limit, compress || (force && first))
			}
		}
		if err := c.walk.Err(); err != nil {
			return out, false, err
		}

		if compress {
			w.close()
			w.codec = codecNone
			if full = len(w.out) > limit && !(force && first); full {
				w.out = w.out[:start]
			}
		}
	}

	w.close()

	c.gapEnd = 0
	if !found && gapEnd > from {
		c.gapEnd = gapEnd
		if as.padsGaps && from > 0 {
			w.pad(from, gapEnd, limit)
		} else {
			w.marker(gapEnd)
		}
		if len(w.out) > limit && !force {
			return w.out[:len(out)], true, nil
		}
	}
	return w.out, full, nil
}

// A batchWriter encodes Kafka record batches. Offsets may have gaps,
// as in a compacted Kafka log.
type batchWriter struct {
	out           []byte
	start         int // of the open batch in out, or -1
	base, last    storage.Offset
	first, newest int64 // timestamps
	count         uint32
	appendTimes   bool // clients then take newest for the timestamp of every record
	codec         int  // of the open batch
}

// append adds a record, unless out would exceed limit and force is not set.
func (w *batchWriter) append(offset storage.Offset, r *topic.Record, limit int, force bool) bool {
	if w.start >= 0 && (offset-w.base > math.MaxInt32 || (w.appendTimes && r.Timestamp.UnixMilli() != w.first)) {
		w.close()
	}

	ms := r.Timestamp.UnixMilli()
	header := 0
	if w.start < 0 {
		w.base = offset
		w.first = ms
		w.newest = ms
		w.count = 0
		header = batchHeader
	}

	size := 1 + // the attributes byte
		varintSize(ms-w.first) + varintSize(int64(offset-w.base)) +
		nullableSize(len(r.Key)) + nullableSize(len(r.Value)) +
		varintSize(int64(len(r.Headers)))
	for _, h := range r.Headers {
		size += nullableSize(len(h.Key)) + nullableSize(len(h.Value))
	}
	if !force && len(w.out)+header+nullableSize(size) > limit {
		return false
	}

	b := w.out
	if w.start < 0 {
		w.start = len(b)
		b = append(b, make([]byte, batchHeader)...)
	}
	b = append(binary.AppendVarint(b, int64(size)), 0)
	b = binary.AppendVarint(binary.AppendVarint(b, ms-w.first), int64(offset-w.base))
	b = appendNullable(appendNullable(b, r.Key), r.Value)
	b = binary.AppendVarint(b, int64(len(r.Headers)))
	for _, h := range r.Headers {
		b = appendNullable(append(binary.AppendVarint(b, int64(len(h.Key))), h.Key...), h.Value)
	}

	w.out = b
	w.last = offset
	w.newest = max(w.newest, ms)
	w.count++
	return true
}

// marker adds a commit marker, which gives the client no record, and tells it to continue at end. No batch may be open.
//
// An empty batch, as compaction leaves, would not do: kafkajs ignores it, and the Reader of kafka-go goes back to offset 1.
func (w *batchWriter) marker(end storage.Offset) {
	record := topic.Record{
		Timestamp: time.UnixMilli(noTimestamp),
		Key:       []byte{0, 0, 0, 1}, // version 0, commit
		Value:     make([]byte, 6),    // version 0, coordinator epoch 0
	}
	w.append(end-1, &record, 0, true)
	w.out[w.start+offAttributes+1] |= attrTransactional | attrControl
	w.close()
}

// paddingSize is the size in bytes of a batch with one null record.
const paddingSize = batchHeader + 7

// pad is marker for a client at the offset from that may take a marker for a record. It adds batches with a null record
// before that offset. Clients drop such records, because Kafka sends whole batches.
//
// Most clients continue after the last batch, which extends to end. Sarama instead advances by one offset for each
// batch, so there is one for each offset, as long as they fit below limit.
func (w *batchWriter) pad(from, end storage.Offset, limit int) {
	record := topic.Record{Timestamp: time.UnixMilli(noTimestamp)}
	end = min(end, from+math.MaxInt32)

	for last := from; last < end; last++ {
		if len(w.out)+2*paddingSize > limit { // no other batch fits after this one
			last = end - 1
		}
		w.append(from-1, &record, 0, true)
		w.last = last
		w.close()
	}
}

// close fills in the header of the open batch, if there is one.
func (w *batchWriter) close() {
	if w.start < 0 {
		return
	}
	if w.codec != codecNone {
		w.compress()
	}

	b := w.out[w.start:]
	w.start = -1
	be.PutUint64(b, uint64(w.base))
	be.PutUint32(b[offLength:], uint32(len(b)-offLeaderEpoch))
	be.PutUint32(b[offLeaderEpoch:], math.MaxUint32)
	b[offMagic] = magic
	if w.appendTimes {
		b[offAttributes+1] |= attrAppendTime
	}
	be.PutUint32(b[offLastDelta:], uint32(w.last-w.base))
	be.PutUint64(b[offFirstTimestamp:], uint64(w.first))
	be.PutUint64(b[offMaxTimestamp:], uint64(w.newest))
	for i := offProducer; i < offCount; i++ {
		b[i] = 0xff // no producer, epoch or sequence
	}
	be.PutUint32(b[offCount:], w.count)
	be.PutUint32(b[offCRC:], codec.Checksum(b[offAttributes:]))
}

// A compressor takes about 1 MiB, so fetches hold one only while they use it.
type compressor struct {
	out  bytes.Buffer
	gzip *gzip.Writer
}

var compressors = sync.Pool{New: func() any {
	c := new(compressor)
	c.gzip, _ = gzip.NewWriterLevel(&c.out, gzip.BestSpeed) // the level is valid
	return c
}}

// compress compresses the records of the open batch, if that makes them smaller.
func (w *batchWriter) compress() {
	c := compressors.Get().(*compressor)
	records := w.out[w.start+batchHeader:]
	c.out.Reset()
	if w.codec == codecSnappy {
		c.out.Grow(s2.MaxEncodedLen(len(records)))
		c.out.Write(s2.EncodeSnappy(c.out.AvailableBuffer(), records))
	} else {
		c.gzip.Reset(&c.out)
		_, _ = c.gzip.Write(records) // a Buffer does not fail
		_ = c.gzip.Close()
	}

	if c.out.Len() < len(records) {
		w.out = append(w.out[:w.start+batchHeader], c.out.Bytes()...)
		w.out[w.start+offAttributes+1] |= byte(w.codec)
	}
	if c.out.Cap() <= maxFetchBytes {
		compressors.Put(c)
	}
}

func appendNullable(b, v []byte) []byte {
	if v == nil {
		return binary.AppendVarint(b, -1)
	}
	return append(binary.AppendVarint(b, int64(len(v))), v...)
}

// nullableSize is the encoded size of n bytes. Null takes as much as empty.
func nullableSize(n int) int { return varintSize(int64(n)) + n }

func varintSize(v int64) int { return (bits.Len64(uint64(v<<1^v>>63)|1) + 6) / 7 }
