package batch

import (
	"encoding/binary"
	"sync"
	"time"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A Builder encodes records into a batch. It reuses its buffers, and allocates once per
// batch. Call Reset first. It is not safe for concurrent use.
type Builder struct {
	packer
	records []byte
	count   uint32
	stamp   int64
	last    int64 // timestamp of the last record, ms
	max     int64
	final   []byte // if not nil, the buffer that Build will return; records points into it
	scratch []byte // the reusable records buffer, saved here while final is set
}

// Info holds the header fields for Builder.Build.
type Info struct {
	Incarnation storage.Incarnation
	Producer    record.ProducerBatch // zero if anonymous
	Codec       record.Codec
}

// Reset begins a batch with the given append time.
func (b *Builder) Reset(now time.Time) {
	b.records = b.records[:0]
	b.count = 0
	b.last = 0
	b.stamp = now.UnixMilli()
}

// EncodeInto makes an empty builder encode into buf, which saves a copy. Build returns a prefix
// of buf if the records fit its capacity after the header and are not compressed.
func (b *Builder) EncodeInto(buf []byte) {
	b.final = buf[:HeaderSize]
	clear(b.final)
	b.scratch = b.records
	b.records = b.final[HeaderSize:]
}

// Count returns the number of records appended since Reset.
func (b *Builder) Count() int { return int(b.count) }

// Size returns the encoded size of the records appended since Reset, in bytes.
func (b *Builder) Size() int { return len(b.records) }

// Append encodes a record without retaining it. It does not check size limits; see Fitting.
func (b *Builder) Append(r *record.Record) {
	ms := b.stamp
	if !r.Timestamp.IsZero() {
		ms = r.Timestamp.UnixMilli()
	}
	if b.count == 0 || ms > b.max {
		b.max = ms
	}

	buf := binary.AppendUvarint(b.records, uint64(b.count))
	buf = binary.AppendVarint(buf, ms-b.last)
	buf = appendNullable(buf, r.Key)
	buf = appendNullable(buf, r.Value)
	buf = binary.AppendUvarint(buf, uint64(len(r.Headers)))
	for i := range r.Headers {
		buf = binary.AppendUvarint(buf, uint64(len(r.Headers[i].Key)))
		buf = append(buf, r.Headers[i].Key...)
		buf = appendNullable(buf, r.Headers[i].Value)
	}

	b.records = buf
	b.last = ms
	b.count++
}

// SkipTo leaves a gap in the offsets, so that the next record gets the given offset delta.
func (b *Builder) SkipTo(delta uint32) { b.count = delta }

// Stamp returns the batch's append time in Unix milliseconds.
func (b *Builder) Stamp() int64 { return b.stamp }

// SetStamp sets the batch's append time in Unix milliseconds.
func (b *Builder) SetStamp(ms int64) { b.stamp = ms }

// Build returns the encoded batch in a new slice, or nil if there are no records. The builder
// can be reused after Reset.
func (b *Builder) Build(info Info) []byte {
	if b.count == 0 {
		return nil
	}

	packed, codec := b.compress(info.Codec, b.records)
	var out Batch
	if size := HeaderSize + len(packed); codec == record.CodecNone && size <= cap(b.final) {
		out = initBatch(b.final[:size:size], record.KindData, info)
	} else {
		out = newBatch(record.KindData, info, packed)
	}

	out.data[offCodec] = byte(codec)
	binary.LittleEndian.PutUint32(out.data[offCount:], b.count)
	binary.LittleEndian.PutUint32(out.data[offRecordsSize:], uint32(len(b.records)))
	binary.LittleEndian.PutUint64(out.data[offStamp:], uint64(b.stamp))
	binary.LittleEndian.PutUint64(out.data[offMaxTime:], uint64(b.max))
	out.Sign()

	if b.final != nil {
		b.records = b.scratch
		b.final = nil
		b.scratch = nil
	}
	return out.data
}

// newBatch allocates a batch. The caller fills in the remaining fields and the checksum.
func newBatch(kind record.Kind, info Info, records []byte) Batch {
	data := make([]byte, HeaderSize+len(records))
	copy(data[HeaderSize:], records)
	return initBatch(data, kind, info)
}

// initBatch writes kind and info into the zeroed header of data.
func initBatch(data []byte, kind record.Kind, info Info) Batch {
	binary.LittleEndian.PutUint32(data[offLength:], uint32(len(data)))
	data[offFormat] = batchFormat
	data[offKind] = byte(kind)
	binary.LittleEndian.PutUint64(data[offProducer:], uint64(info.Producer.ID))
	binary.LittleEndian.PutUint32(data[offEpoch:], uint32(info.Producer.Epoch))
	binary.LittleEndian.PutUint64(data[offSequence:], uint64(info.Producer.First))
	copy(data[offIncarnation:], info.Incarnation[:])
	return Batch{data}
}

// appendNullable encodes b so that nil stays distinct from empty.
func appendNullable(buf, b []byte) []byte {
	if b == nil {
		return append(buf, 0)
	}
	return append(binary.AppendUvarint(buf, uint64(len(b))+1), b...)
}

// Builders is a pool of Builder and Records values; see topic.Builders.
type Builders struct {
	builders sync.Pool // of *Builder
	walks    sync.Pool // of *Records
}

func (p *Builders) Get(now time.Time) *Builder {
	b, ok := p.builders.Get().(*Builder)
	if !ok {
		b = new(Builder)
	}
	b.Reset(now)
	return b
}

// Put returns a builder to the pool, unless a large record has grown it too much.
func (p *Builders) Put(b *Builder) {
	if cap(b.records) <= 2*record.TargetBatchSize {
		p.builders.Put(b)
	}
}

// GetRecords returns an iterator, to be released with PutRecords.
func (p *Builders) GetRecords() *Records {
	if it, ok := p.walks.Get().(*Records); ok {
		return it
	}
	return new(Records)
}

func (p *Builders) PutRecords(it *Records) {
	it.in = cursor{}
	it.record = record.Record{}
	clear(it.headers)
	if cap(it.scratch) <= 2*record.TargetBatchSize {
		p.walks.Put(it)
	}
}

// NewHole returns a batch that occupies count offsets but has no records. Its checksum is not
// set.
func NewHole(incarnation storage.Incarnation, count uint32) Batch {
	b := newBatch(record.KindData, Info{Incarnation: incarnation}, nil)
	binary.LittleEndian.PutUint32(b.data[offCount:], count)
	return b
}

// CopyFor returns b's records as a batch of another topic, without the producer and the optional
// header fields (clauses). Its checksum is not set.
func (b Batch) CopyFor(to storage.Incarnation, stamp int64) Batch {
	out := newBatch(record.KindData, Info{Incarnation: to}, b.records())
	out.data[offCodec] = b.data[offCodec]
	binary.LittleEndian.PutUint32(out.data[offCount:], b.Count())
	binary.LittleEndian.PutUint32(out.data[offRecordsSize:], uint32(b.RecordsSize()))
	binary.LittleEndian.PutUint64(out.data[offStamp:], uint64(stamp))
	binary.LittleEndian.PutUint64(out.data[offMaxTime:], uint64(b.MaxTimestamp()))
	return out
}
