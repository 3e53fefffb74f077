package api

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/codec"
)

// JSON costs many times more than reading a record, so the command asks for packed records. A packed
// record takes the place of a record's line. The other lines of the response stay JSON, and no line
// begins with the byte 1. A node that ignores the request sends only lines, which the same reader takes.
//
//	 0         1                  5
//	+---------+------------------+-----------+---------+-----------+-----------+---------+
//	| 1       | size of the rest | partition | offset  | timestamp | key       | value   |
//	+---------+------------------+-----------+---------+-----------+-----------+---------+
//	  version   little-endian      uvarint     varint    varint, ms
//
// The key and the value each consist of a uvarint, which is 0 for null and otherwise the length plus 1,
// and their bytes. A packed record has no headers; see PreferHeaders.
const (
	packedVersion = 1
	packedHead    = 5
	maxPacked     = 64 << 20 // well above the largest record
)

const (
	// PreferPacked, in the header Prefer, asks for packed records from any operation that streams records, and from scan.
	PreferPacked = "records=packed"
	// PreferHeaders, together with PreferPacked, asks for a line in place of each packed record that would lack headers.
	PreferHeaders = "headers=lines"
	// PackedType is the media type of a response that may have packed records.
	PackedType = "application/vnd.stele.records"
)

// ErrMalformed matches the error for a response that has arrived, but cannot be decoded.
var ErrMalformed = errors.New("malformed response")

// A RawRecord has the content of a RecordLine. A nil key or value is null.
type RawRecord struct {
	Partition  uint32
	Offset     int64
	Timestamp  int64 // ms since 1970 UTC
	Key, Value []byte
	Headers    []stele.Header
}

// RawOf returns the part of a record that travels. It refers to the record's key, value and headers.
func RawOf(partition uint32, at stele.Offset, r *stele.Record) RawRecord {
	return RawRecord{
		Partition: partition,
		Offset:    int64(at),
		Timestamp: r.Timestamp.UnixMilli(),
		Key:       r.Key,
		Value:     r.Value,
		Headers:   r.Headers,
	}
}

// AppendPacked appends the packed form of r to b.
func (r RawRecord) AppendPacked(b []byte) []byte {
	start := len(b)
	b = append(b, packedVersion, 0, 0, 0, 0)
	b = binary.AppendUvarint(b, uint64(r.Partition))
	b = binary.AppendVarint(b, r.Offset)
	b = binary.AppendVarint(b, r.Timestamp)
	b = appendNullable(b, r.Key)
	b = appendNullable(b, r.Value)

	binary.LittleEndian.PutUint32(b[start+1:], uint32(len(b)-start-packedHead))
	return b
}

func appendNullable(b, v []byte) []byte {
	if v == nil {
		return append(b, 0)
	}
	return append(binary.AppendUvarint(b, uint64(len(v))+1), v...)
}

// unpack decodes what follows the head of a packed record into r, which then refers to body.
func (r *RawRecord) unpack(body []byte) error {
	d := codec.NewDecoder(body, ErrMalformed)
	r.Partition = d.Uvarint32()
	r.Offset = d.Varint()
	r.Timestamp = d.Varint()
	r.Key = takeNullable(&d)
	r.Value = takeNullable(&d)
	r.Headers = nil
	return d.End()
}

func takeNullable(d *codec.Decoder) []byte {
	n := d.Uvarint()
	if n == 0 {
		return nil
	}
	return d.Take(n - 1)
}

// A RecordReader splits a response into packed records and lines.
type RecordReader struct {
	from *bufio.Reader
	long []byte // for a record that exceeds the buffer of from
}

// NewRecordReader returns a reader of a response's body.
func NewRecordReader(body io.Reader) *RecordReader {
	return &RecordReader{from: bufio.NewReaderSize(body, 64<<10)}
}

// Buffered returns the number of bytes that have arrived and are unread.
func (r *RecordReader) Buffered() int { return r.from.Buffered() }

// Next returns the next line. If a packed record comes next, it sets record and returns nil. The
// record's key and value are valid until the next call. The end of the response is io.EOF or
// io.ErrUnexpectedEOF.
func (r *RecordReader) Next(record *RawRecord) (line []byte, err error) {
	first, err := r.from.Peek(1)
	if err != nil {
		return nil, err
	}
	if first[0] != packedVersion {
		return r.from.ReadBytes('\n')
	}

	head, err := r.take(packedHead)
	if err != nil {
		return nil, err
	}
	size := binary.LittleEndian.Uint32(head[1:])
	if size > maxPacked {
		return nil, fmt.Errorf("%w: a record of %d bytes", ErrMalformed, size)
	}

	body, err := r.take(int(size))
	if err != nil {
		return nil, err
	}
	return nil, record.unpack(body)
}

// take reads n bytes, which are valid until the next read.
func (r *RecordReader) take(n int) ([]byte, error) {
	if n > r.from.Size() {
		r.long = slices.Grow(r.long[:0], n)[:n]
		_, err := io.ReadFull(r.from, r.long)
		return r.long, err
	}

	b, err := r.from.Peek(n)
	if err == nil {
		_, err = r.from.Discard(n)
	}
	return b, err
}
