package batch

import (
	"cmp"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/machine/compact"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// Records iterates over the records of a batch; see topic.BatchRecords.
type Records struct {
	unpacker
	scratch []byte // holds decompressed records
	in      cursor // unread bytes; a field because creating one per record is slow
	base    storage.Offset
	stamp   int64
	count   uint64
	next    uint64 // smallest offset delta allowed
	delta   uint64
	last    int64
	record  record.Record
	headers []record.Header
	keys    map[string]string // interned header keys
	err     error
}

// Limits on the number and length of interned header keys.
const (
	maxInterned    = 256
	maxInternedKey = 64
)

// Reset starts iterating over b. A decoding error is reported by Next and Err.
func (it *Records) Reset(b Batch) {
	it.base = b.BaseOffset()
	it.count = uint64(b.Count())
	it.stamp = b.Stamp()
	it.next = 0
	it.delta = 0
	it.last = 0
	in, err := it.decompress(b.Codec(), it.scratch, b.records(), b.RecordsSize())
	it.in = newCursor(in)
	it.err = err
	if b.Codec() != record.CodecNone && it.err == nil {
		it.scratch = in
	}
}

// Next advances to the next record. It returns false at the end or on an error.
func (it *Records) Next() bool {
	if it.err != nil || it.in.Len() == 0 {
		return false
	}
	c := &it.in
	it.delta = c.Uvarint()
	it.last += c.Varint()
	it.record.Timestamp = time.UnixMilli(it.last)
	it.record.Key = c.nullable()
	it.record.Value = c.nullable()
	it.record.Headers = it.readHeaders(c)
	if c.Failed() || it.delta < it.next || it.delta >= it.count {
		it.err = Corrupt("invalid record after offset delta %d", it.next)
		return false
	}
	it.next = it.delta + 1
	return true
}

func (it *Records) readHeaders(c *cursor) []record.Header {
	n := c.Uvarint()
	if n == 0 {
		return nil
	}
	if n > uint64(c.Len()/2) { // a header has two bytes at least
		c.Fail(errInvalidField)
		return nil
	}
	it.headers = it.headers[:0]
	for range n {
		key := it.intern(c.Take(c.Uvarint()))
		it.headers = append(it.headers, record.Header{Key: key, Value: c.nullable()})
		if c.Failed() {
			return nil
		}
	}
	return it.headers
}

// intern returns a header key as a string. Keys repeat, so caching them avoids most
// allocations.
func (it *Records) intern(key []byte) string {
	if s, ok := it.keys[string(key)]; ok {
		return s
	}
	s := string(key)
	if len(s) > maxInternedKey {
		return s
	}
	if it.keys == nil || len(it.keys) >= maxInterned {
		it.keys = make(map[string]string)
	}
	it.keys[s] = s
	return s
}

// Offset returns the offset of the current record.
func (it *Records) Offset() storage.Offset { return it.base + storage.Offset(it.delta) }

// AppendTime returns the append time of the batch.
func (it *Records) AppendTime() time.Time { return time.UnixMilli(it.stamp) }

// Record returns the current record. All of it but the header keys is borrowed.
func (it *Records) Record() *record.Record { return &it.record }

// Err returns the error that stopped the iteration, if any. It matches ErrCorruptBatch.
func (it *Records) Err() error { return it.err }

// Stop skips the rest of the batch and clears the error.
func (it *Records) Stop() {
	it.in = cursor{}
	it.err = nil
}

// Detach gives up the decompression buffer, so that the records read so far stay valid after the
// next Reset.
func (it *Records) Detach() { it.scratch = nil }

var errInvalidField = errors.New("topic: invalid field")

// cursor reads the fields of records.
type cursor struct{ codec.Decoder }

func newCursor(b []byte) cursor { return cursor{codec.NewLenientDecoder(b, errInvalidField)} }

func (c *cursor) nullable() []byte {
	n := c.Uvarint()
	if n == 0 {
		return nil
	}
	return c.Take(n - 1)
}

// CheckProposal validates a batch from another node: every record must decode, and every offset
// must have one.
func (it *Records) CheckProposal(b Batch) error {
	var n uint64
	for it.Reset(b); it.Next(); n++ {
		if it.delta != n {
			return Corrupt("no record for offset delta %d", n)
		}
	}
	if it.err == nil && n != it.count {
		return Corrupt("%d records, %d declared", n, it.count)
	}
	return it.err
}

// CheckLoaded validates the records of a batch from a backup.
func (it *Records) CheckLoaded(b Batch, compacted bool) error {
	if !compacted {
		return it.CheckProposal(b)
	}
	for it.Reset(b); it.Next(); {
	}
	if it.next != it.count {
		return cmp.Or(it.err, Corrupt("no record at the last offset"))
	}
	return it.err
}

// NextIn advances to the next record in r.
func (it *Records) NextIn(r compact.Range) bool {
	for it.Next() {
		if it.Offset() >= r.From {
			return it.Offset() < r.To
		}
	}
	return false
}

func (it *Records) Keyed() compact.Record {
	return compact.Record{Offset: it.Offset(), Key: it.record.Key, Tombstone: it.record.Value == nil}
}
