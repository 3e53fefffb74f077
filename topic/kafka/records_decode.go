package kafka

import (
	"encoding/binary"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// The header of a Kafka record batch, big-endian. The CRC-32C covers everything from
// the attributes on.
const (
	offLength         = 8 // of what follows this field
	offLeaderEpoch    = 12
	offMagic          = 16
	offCRC            = 17
	offAttributes     = 21
	offLastDelta      = 23
	offFirstTimestamp = 27
	offMaxTimestamp   = 35
	offProducer       = 43
	offProducerEpoch  = 51
	offSequence       = 53
	offCount          = 57
	batchHeader       = 61

	magic = 2

	attrCodec         = 0x07
	attrAppendTime    = 0x08
	attrTransactional = 0x10
	attrControl       = 0x20

	noTimestamp = -1
	// recordFraming bounds what a record's encoding adds to topic.Record.Size.
	recordFraming = 40
	// headerSize is what topic.Record.Size counts for a header besides its bytes.
	headerSize = 12
)

var be = binary.BigEndian

// A recordBatch is a Kafka record batch whose header and checksum are valid.
type recordBatch []byte

// parseBatch checks the records of a partition in a Produce request, which are one batch.
func parseBatch(b []byte) (recordBatch, error) {
	switch {
	case len(b) > offMagic && b[offMagic] != magic:
		return nil, refuse(errUnsupportedForMessageFormat, "message format %d: want %d (Kafka 0.11 or later)", b[offMagic], magic)
	case len(b) < batchHeader || int64(be.Uint32(b[offLength:])) != int64(len(b)-offLeaderEpoch):
		return nil, refuse(errInvalidRecord, "want exactly one record batch per partition")
	case be.Uint32(b[offCRC:]) != codec.Checksum(b[offAttributes:]):
		return nil, refuse(errCorruptMessage, "record batch fails its checksum")
	case be.Uint16(b[offAttributes:])&(attrTransactional|attrControl) != 0:
		return nil, errTransactions
	}

	batch := recordBatch(b)
	id, epoch, sequence := batch.producer()
	if batch.count() < 1 || (id >= 0 && (epoch < 0 || sequence < 0)) {
		return nil, errMalformedRecords
	}
	return batch, nil
}

func (b recordBatch) count() int { return int(int32(be.Uint32(b[offCount:]))) }

func (b recordBatch) codec() int { return int(be.Uint16(b[offAttributes:]) & attrCodec) }

// producer returns a negative id unless the producer is idempotent.
func (b recordBatch) producer() (id int64, epoch int16, sequence int32) {
	return int64(be.Uint64(b[offProducer:])), int16(be.Uint16(b[offProducerEpoch:])), int32(be.Uint32(b[offSequence:]))
}

// storedCodec returns the native codec that is closest to the topic's compression.type.
func (b recordBatch) storedCodec(compression string) topic.Codec {
	switch asSent := compression == "producer"; {
	case compression == "uncompressed", asSent && b.codec() == codecNone:
		return topic.CodecNone
	case compression == "zstd", asSent && b.codec() == codecZstd:
		return topic.CodecZstd
	}
	return topic.CodecS2
}

// A converter translates between Kafka and native batches, reusing its buffers.
type converter struct {
	decompressor
	builder batch.Builder
	headers []topic.Header
	walk    topic.BatchRecords
	large   bool           // its buffers are too large to keep
	gapEnd  storage.Offset // of the last call of toKafka if that found only redriven records, and otherwise 0
}

func (s *server) getConverter() *converter { return s.codecs.Get().(*converter) }

func (s *server) putConverter(c *converter) {
	if !c.large {
		s.codecs.Put(c)
	}
}

// toNative converts a Kafka batch into one native batch, so that it is appended
// atomically and recognized when it is repeated. check is called for each record, and may change it.
func (c *converter) toNative(b recordBatch, info batch.Info, at time.Time, check func(*topic.Record) error) ([]byte, error) {
	const limit = topic.MaxRecordSize + recordFraming
	records, err := c.decompress(b.codec(), b[batchHeader:], limit)
	c.large = c.large || max(len(records), len(c.out)) > maxFetchBytes
	switch {
	case errors.Is(err, errExpands):
		return nil, refuse(errMessageTooLarge, "batch of %d records exceeds %d bytes uncompressed", b.count(), limit)
	case is[*refusal](err):
		return nil, err
	case err != nil:
		return nil, refuse(errInvalidRecord, "cannot decompress the batch: %v", err)
	}

	defer func() { clear(c.headers[:cap(c.headers)]) }()
	c.builder.Reset(at)
	d := newDecoder(records)
	base := int64(be.Uint64(b[offFirstTimestamp:]))
	var r topic.Record
	var invalid []recordError
	for i := 0; i < b.count() && len(invalid) < maxRecordErrors; i++ {
		if !c.readRecord(&d, base, &r) {
			return nil, errMalformedRecords
		}

		err := check(&r)
		switch code := codeOf(err, errNotLeader); {
		case code == errInvalidRecord, code == errInvalidTimestamp:
			invalid = append(invalid, recordError{i, admit.At(i, err)})
		case err != nil: // Kafka's other codes concern the whole batch
			return nil, admit.At(i, err)
		case invalid == nil:
			c.builder.Append(&r)
		}
	}

	if invalid != nil {
		return nil, &invalidRecordsError{invalid}
	}
	if d.Len() > 0 {
		return nil, errMalformedRecords
	}
	if size := c.builder.Size(); size > limit {
		return nil, &topic.TooLargeError{Record: -1, Size: size, Max: limit}
	}
	return c.builder.Build(info), nil
}

// maxRecordErrors bounds the invalid records that a response names, for a small compressed batch can hold a million.
const maxRecordErrors = 1000

// An invalidRecordsError is the refusal of a batch because of one or more of its records. The first gives it its code.
type invalidRecordsError struct{ records []recordError }

type recordError struct {
	index int
	err   error
}

func (e *invalidRecordsError) Error() string { return e.records[0].err.Error() }
func (e *invalidRecordsError) Unwrap() error { return e.records[0].err }

// readRecord decodes a record, which borrows from d and c.
func (c *converter) readRecord(d *decoder, base int64, r *topic.Record) bool {
	length := d.Varint()
	end := int64(d.Len()) - length
	d.Byte() // attributes

	r.Timestamp = time.Time{}
	if ms := base + d.Varint(); ms != noTimestamp {
		r.Timestamp = time.UnixMilli(ms)
	}

	d.Varint() // offset delta; the log assigns offsets
	r.Key = d.nullable()
	r.Value = d.nullable()

	r.Headers = nil
	n := d.Varint()
	if n < 0 || n > int64(d.Len()/2) || n > topic.MaxRecordSize/headerSize {
		return false
	}
	for i := range int(n) {
		if i == len(c.headers) {
			c.headers = append(c.headers, topic.Header{})
		}

		h := &c.headers[i]
		key := d.nullable()
		if key == nil {
			return false
		}
		if h.Key != string(key) { // records tend to repeat their keys
			h.Key = string(key)
		}
		h.Value = d.nullable()
		r.Headers = c.headers[:i+1]
	}
	return !d.Failed() && int64(d.Len()) == end
}
