// Package msglimit derives the sizes that a node may write from the size limit of its transport's
// messages.
//
// A raft entry travels in one message, so an entry above the limit could never be replicated. Each
// layer therefore leaves space for the headers of those around it:
//
//	message   the limit
//	request   512 bytes less     a relay's envelope
//	entry     640 bytes less     the header of a raft message, or of a request that carries a batch
//	batch     904 bytes less     the clauses and the command in which it may later be copied
//	record    1,024 bytes less   the header of its batch, and its own framing
//
// What a caller writes is checked before it is acknowledged. A leader checks each entry again
// before it proposes it, for what was accepted under a higher limit. Nothing is checked when an
// entry is applied. What a node merges by itself stops at a fraction of the limit.
//
// Responses need no check, because package peers sends a large one in parts. Streams have no limit.
package msglimit

import (
	"fmt"

	"github.com/stelelog/stele/topic/record"
)

// Sizes of a transport's messages, in bytes.
const (
	// Full is the size from which a transport restricts nothing.
	Full = 32 << 20
	// Supported is the smallest size with which every feature works.
	Supported = 1 << 20
	// Min is the smallest size from which others can be derived.
	Min = 4 << 10
)

// What each layer leaves of a message, in bytes.
const (
	requestMargin = 512
	entryMargin   = 640
	batchMargin   = 904
	recordMargin  = 1024
)

// A Limit is the size of the largest message, in bytes.
type Limit int

// None is the Limit of a transport that restricts nothing. It passes every check and lowers no size.
const None Limit = 0

// Of returns the Limit of a transport whose messages have up to size bytes. Zero gives None.
func Of(size int) Limit {
	if size <= 0 || size >= Full {
		return None
	}
	return Limit(max(size, Min))
}

// Records lowers size to the bytes of records that one batch can hold without compression.
func (l Limit) Records(size int) int { return l.lower(size, int(l)-recordMargin) }

// Half lowers size to half of a message. It suits a bound that does not count all framing.
func (l Limit) Half(size int) int { return l.lower(size, int(l)/2) }

// Quarter lowers size to a quarter of a message. It suits a bound that the last item may exceed.
func (l Limit) Quarter(size int) int { return l.lower(size, int(l)/4) }

func (l Limit) lower(size, to int) int {
	if l == None {
		return size
	}
	return min(size, to)
}

// Growth lowers size to what r may have after optional headers are added, so that they never cause
// its refusal. A record that already depends on compression is not restricted.
func (l Limit) Growth(r *record.Record, size int) int {
	if l == None || l.exceeds(r.Size(), recordMargin) {
		return size
	}
	return l.Records(size)
}

// CopyCodec returns the codec for a copy of stored records of up to size bytes. They may have been
// accepted only because their producer compressed them.
func (l Limit) CopyCodec(size int) record.Codec {
	if l.exceeds(size, recordMargin) {
		return record.CodecZstd
	}
	return record.CodecNone
}

// CheckRecord returns a *record.TooLargeError unless the i'th record of a call fits without
// compression. size is its Record.Size.
func (l Limit) CheckRecord(i, size int) error { return l.check(i, size, recordMargin) }

// CheckBatch returns a *record.TooLargeError unless a new encoded batch of size bytes fits.
func (l Limit) CheckBatch(size int) error { return l.check(-1, size, batchMargin) }

// CheckEntry returns a *record.TooLargeError unless a raft entry of size bytes fits.
func (l Limit) CheckEntry(size int) error { return l.check(-1, size, entryMargin) }

// CheckRequest returns a *record.TooLargeError unless a request of size bytes fits.
func (l Limit) CheckRequest(size int) error { return l.check(-1, size, requestMargin) }

func (l Limit) exceeds(size, margin int) bool { return l != None && size > int(l)-margin }

func (l Limit) check(i, size, margin int) error {
	if !l.exceeds(size, margin) {
		return nil
	}
	return &exceededError{
		cause: record.TooLargeError{Record: i, Size: size, Max: int(l) - margin},
		limit: l,
	}
}

// An exceededError names the transport as the reason for a record.TooLargeError. Its text is not
// fixed, because callers correct the record's index.
type exceededError struct {
	cause record.TooLargeError
	limit Limit
}

func (e *exceededError) Error() string {
	return fmt.Sprintf("%v, because the transport limits messages to %d bytes", &e.cause, e.limit)
}

func (e *exceededError) Unwrap() error { return &e.cause }
