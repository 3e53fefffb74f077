package queue

import (
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/deliver/flat"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
)

// A body is all that is left of a job once it has been postponed. The state and the store treat it as bytes:
//
//	record (see package flat) | append time in Unix ms, last error
//
// The fields after the bar exist only in a partition whose state has the format V4.
type body struct {
	record   []byte
	appended int64
	cause    string
}

// decodeBody decodes a body. If that lacks the append time, the record's timestamp takes its place.
func decodeBody(encoded string) body {
	b := body{record: []byte(encoded)}
	d := newDecoder(b.record)
	b.appended = max(flat.Read(d).Timestamp.UnixMilli(), 0)

	if rest := d.Len(); rest > 0 {
		b.record = b.record[:len(b.record)-rest]
		b.appended = int64(d.Uvarint())
		b.cause = d.String(queuestate.MaxCause)
	}
	return b
}

// encode returns only the record if the whole would exceed queuestate.MaxBody.
func (b body) encode() string {
	rest := codec.AppendBytes(codec.AppendUvarints(nil, uint64(b.appended)), b.cause)
	if len(b.record)+len(rest) > queuestate.MaxBody {
		return string(b.record)
	}
	return string(b.record) + string(rest)
}
