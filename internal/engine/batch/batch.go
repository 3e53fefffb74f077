// Package batch implements the format of a partition's log entries: batches of records,
// their compression, and control entries. The byte layout is in format.go.
package batch

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A Batch is a view of an encoded batch. It borrows its bytes. The zero Batch is not usable.
type Batch struct{ data []byte }

// Of returns a view of data without validating it.
func Of(data []byte) Batch { return Batch{data} }

// Read validates the first batch in data, and returns it and the remaining bytes. Errors match
// record.ErrCorruptBatch.
func Read(data []byte) (b Batch, rest []byte, err error) {
	if len(data) < HeaderSize {
		return Batch{}, nil, Corrupt("%d bytes, less than a header", len(data))
	}
	length := int64(binary.LittleEndian.Uint32(data[offLength:]))
	if length < HeaderSize || length > (Batch{data}).maxSize() || length > int64(len(data)) {
		return Batch{}, nil, Corrupt("length %d in %d bytes", length, len(data))
	}
	b = Batch{data[:length:length]}
	rest = data[length:]
	if sum := b.checksum(); sum != binary.LittleEndian.Uint32(data[offCRC:]) {
		return Batch{}, nil, Corrupt("checksum")
	}
	if err := b.CheckHeader(); err != nil {
		return Batch{}, nil, err
	}
	return b, rest, nil
}

// CheckKnown returns record.ErrNewerEntry for a log entry that has a valid checksum, but a kind,
// format or feature (ext.ID) that this release does not know.
func CheckKnown(data []byte) error {
	if len(data) < HeaderSize || binary.LittleEndian.Uint32(data[offLength:]) != uint32(len(data)) {
		return nil
	}
	b := Batch{data}
	unknownFeature := b.Feature() != 0 && !b.Feature().HasMachine()
	switch sum := binary.LittleEndian.Uint32(data[offCRC:]); {
	case b.knownFormat() && b.Kind() >= record.KindData && b.Kind() <= newestKind && !unknownFeature, b.checksum() != sum:
		return nil
	}
	return fmt.Errorf("%w: format %d, kind %d", record.ErrNewerEntry, data[offFormat], b.Kind())
}

// CheckHeader validates the header's fields, but not the checksum.
func (b Batch) CheckHeader() error {
	size := int64(binary.LittleEndian.Uint32(b.data[offRecordsSize:]))
	count := int64(b.Count())

	switch err := b.checkFormat(); {
	case err != nil:
		return err
	case b.Kind() == record.KindSeal:
		if count != 0 || len(b.data) != HeaderSize {
			return Corrupt("a seal with records")
		}
		return nil
	case b.Kind() == record.KindLogStart:
		if count != 0 || size != 0 || b.Codec() != record.CodecNone || len(b.data) != logStartSize {
			return Corrupt("a log start of %d bytes, with %d records", len(b.data), count)
		}
		if at := b.LogStart(); at.Index == 0 || at.Term == 0 || at.Offset < 0 {
			return Corrupt("a log start at entry %d of term %d, offset %d", at.Index, at.Term, at.Offset)
		}
		return nil
	case b.Kind() == record.KindRetire, b.Kind() == record.KindRestore:
		return b.checkClosing()
	case b.Kind() == record.KindExpire, b.Kind() == record.KindRewind:
		return b.checkTimeEntry()
	case b.Kind() == KindCommand:
		return b.checkCommand()
	case b.Kind() != record.KindData:
		return Corrupt("unknown kind %d", b.Kind())
	}

	// The remaining checks apply to data batches.
	switch {
	case b.Codec() > newestCodec:
		return Corrupt("unknown codec %d", b.Codec())
	case size > maxRecordsSize:
		return Corrupt("records of %d bytes, the limit is %d", size, maxRecordsSize)
	case b.Codec() == record.CodecNone && size != int64(len(b.records())):
		return Corrupt("%d bytes of records, %d declared", len(b.records()), size)
	case count == 0 || (count > size/minRecordSize && !b.IsCompacted()):
		return Corrupt("%d records in %d bytes", count, size)
	case binary.LittleEndian.Uint64(b.data[offSequence:]) > math.MaxInt64-uint64(count):
		return Corrupt("sequence overflow")
	}
	return nil
}

// Bytes returns the encoded batch, without copying it.
func (b Batch) Bytes() []byte { return b.data }

// BaseOffset returns the offset of the first record. It is 0 in a batch that was not fetched
// from a partition.
func (b Batch) BaseOffset() storage.Offset {
	return storage.Offset(binary.LittleEndian.Uint64(b.data[offBaseOffset:]))
}

// Kind returns the type of the batch.
func (b Batch) Kind() record.Kind { return record.Kind(b.data[offKind]) }

// Codec returns the compression of the records.
func (b Batch) Codec() record.Codec { return record.Codec(b.data[offCodec]) }

// Count returns the number of offsets that the batch occupies.
func (b Batch) Count() uint32 { return binary.LittleEndian.Uint32(b.data[offCount:]) }

// Producer returns the batch's producer ID, producer epoch and first sequence number.
func (b Batch) Producer() record.ProducerBatch {
	return record.ProducerBatch{
		ID:    record.ProducerID(binary.LittleEndian.Uint64(b.data[offProducer:])),
		Epoch: record.ProducerEpoch(binary.LittleEndian.Uint32(b.data[offEpoch:])),
		First: record.Sequence(binary.LittleEndian.Uint64(b.data[offSequence:])),
	}
}

// Stamp returns the append time set by the leader, in Unix milliseconds.
func (b Batch) Stamp() int64 { return int64(binary.LittleEndian.Uint64(b.data[offStamp:])) }

// MaxTimestamp returns the latest timestamp of the records, in Unix milliseconds.
func (b Batch) MaxTimestamp() int64 { return int64(binary.LittleEndian.Uint64(b.data[offMaxTime:])) }

// Incarnation returns the ID of the topic incarnation that the batch belongs to.
func (b Batch) Incarnation() storage.Incarnation {
	return storage.Incarnation(b.data[offIncarnation:HeaderSize])
}

// records returns the encoded, possibly compressed records.
func (b Batch) records() []byte { return b.data[b.clausesEnd():] }

func (b Batch) RecordsSize() int { return int(binary.LittleEndian.Uint32(b.data[offRecordsSize:])) }

// SetBaseOffset sets the base offset in place. The checksum does not cover it.
func (b Batch) SetBaseOffset(o storage.Offset) {
	binary.LittleEndian.PutUint64(b.data[offBaseOffset:], uint64(o))
}

// SetStamp sets the append time in place, and updates the checksum.
func (b Batch) SetStamp(ms int64) {
	binary.LittleEndian.PutUint64(b.data[offStamp:], uint64(ms))
	b.Sign()
}

// Sign updates the checksum.
func (b Batch) Sign() { binary.LittleEndian.PutUint32(b.data[offCRC:], b.checksum()) }

func (b Batch) checksum() uint32 {
	sum := codec.Checksum(b.data[offLength:offCRC])
	return codec.UpdateChecksum(sum, b.data[offFormat:])
}

// SetProducer replaces the producer and sequence number, and updates the checksum.
func (b Batch) SetProducer(p record.ProducerBatch) {
	binary.LittleEndian.PutUint64(b.data[offProducer:], uint64(p.ID))
	binary.LittleEndian.PutUint32(b.data[offEpoch:], uint32(p.Epoch))
	binary.LittleEndian.PutUint64(b.data[offSequence:], uint64(p.First))
	b.Sign()
}

// End returns the offset that follows the batch.
func (b Batch) End() storage.Offset { return b.BaseOffset() + storage.Offset(b.Count()) }

// size returns the length field of the header.
func (b Batch) size() int { return int(binary.LittleEndian.Uint32(b.data[offLength:])) }

// Split is like Read for batches that were already validated.
func Split(data []byte) (Batch, []byte) {
	n := Of(data).size()
	return Of(data[:n:n]), data[n:]
}

// Corrupt returns an error that matches record.ErrCorruptBatch.
func Corrupt(format string, args ...any) error {
	return fmt.Errorf("%w: %s", record.ErrCorruptBatch, fmt.Sprintf(format, args...))
}
