package topic

import (
	"errors"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
)

// BatchRecords walks through the records of a batch. What it returns is
// borrowed: valid until the next Next or Reset (headers), and as long as the
// batch's bytes (codec none) or until the next Reset (others). It reuses its
// buffers; the zero value is ready for Reset.
//
//	for it.Reset(b); it.Next(); {
//		it.Offset(), it.Record()
//	}
//	err := it.Err()
type BatchRecords struct {
	unpacker
	scratch []byte // of the codec
	in      cursor // not read yet; a field because building one per record is slow
	base    storage.Offset
	count   uint64
	next    uint64 // smallest offset delta allowed
	delta   uint64
	last    int64
	record  Record
	headers []Header
	keys    map[string]string // of headers seen
	err     error
}

// What a walk remembers of header keys: how many, and of which size at most.
const (
	maxInterned    = 256
	maxInternedKey = 64
)

// Reset begins with the first record of b. A failure shows in Next and Err.
func (it *BatchRecords) Reset(b Batch) {
	it.base, it.count = b.BaseOffset(), uint64(b.Count())
	it.next, it.delta, it.last = 0, 0, 0
	in, err := it.decompress(b.Codec(), it.scratch, b.records(), b.recordsSize())
	it.in, it.err = newCursor(in), err
	if b.Codec() != CodecNone && it.err == nil {
		it.scratch = in
	}
}

// Next goes to the next record. It reports false at the end and on an error.
func (it *BatchRecords) Next() bool {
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
		it.err = corrupt("record after offset delta %d", it.next)
		return false
	}
	it.next = it.delta + 1
	return true
}

func (it *BatchRecords) readHeaders(c *cursor) []Header {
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
		it.headers = append(it.headers, Header{Key: key, Value: c.nullable()})
		if c.Failed() {
			return nil
		}
	}
	return it.headers
}

// intern returns a header's key as a string, which unlike the rest is not
// borrowed. Keys repeat, so that few are allocated.
func (it *BatchRecords) intern(key []byte) string {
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

// Offset is the offset of the current record.
func (it *BatchRecords) Offset() storage.Offset { return it.base + storage.Offset(it.delta) }

// Record is the current record, borrowed but for the keys of its headers.
func (it *BatchRecords) Record() *Record { return &it.record }

// Err is what ended the walk early, nil at the end. It matches ErrCorruptBatch.
func (it *BatchRecords) Err() error { return it.err }

var errInvalidField = errors.New("topic: invalid field")

// cursor reads the fields of records and snapshots.
type cursor struct{ codec.Decoder }

func newCursor(b []byte) cursor { return cursor{codec.NewLenientDecoder(b, errInvalidField)} }

func (c *cursor) nullable() []byte {
	n := c.Uvarint()
	if n == 0 {
		return nil
	}
	return c.Take(n - 1)
}

// checkProposal reports whether an encoded batch that was not made here is one
// that may be proposed: every offset has its record, and every record decodes.
func (it *BatchRecords) checkProposal(b Batch) error {
	var n uint64
	for it.Reset(b); it.Next(); n++ {
		if it.delta != n {
			return corrupt("no record for offset delta %d", n)
		}
	}
	if it.err == nil && n != it.count {
		return corrupt("%d records, %d declared", n, it.count)
	}
	return it.err
}
