// Package flat encodes a single record, outside a batch.
//
//	record  timestamp in ms (varint), key, value, number of headers, { name, value }...
//
// A name starts with its length. Keys and values start with their length plus 1, or 0 if nil.
// Lengths and numbers are uvarints.
package flat

import (
	"encoding/binary"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/topic/record"
)

// Append encodes r.
func Append(b []byte, r *record.Record) []byte {
	b = appendNullable(appendNullable(binary.AppendVarint(b, r.Timestamp.UnixMilli()), r.Key), r.Value)
	b = binary.AppendUvarint(b, uint64(len(r.Headers)))
	for _, h := range r.Headers {
		b = appendNullable(codec.AppendBytes(b, h.Key), h.Value)
	}
	return b
}

// Read decodes a record, which borrows from the input.
func Read(d *codec.Decoder) record.Record {
	r := record.Record{Timestamp: time.UnixMilli(d.Varint()), Key: readNullable(d), Value: readNullable(d)}
	for range d.Count(2) {
		r.Headers = append(r.Headers, record.Header{Key: d.String(record.MaxRecordSize), Value: readNullable(d)})
	}
	return r
}

func appendNullable(b, v []byte) []byte {
	if v == nil {
		return append(b, 0)
	}
	return append(binary.AppendUvarint(b, uint64(len(v))+1), v...)
}

func readNullable(d *codec.Decoder) []byte {
	if n := d.Uvarint(); n > 0 {
		return d.Take(n - 1)
	}
	return nil
}
