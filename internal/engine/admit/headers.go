package admit

import (
	"context"
	"slices"

	"github.com/stelelog/stele/topic/record"
)

// The keys of the skip headers, which make the library pass over a record. Each is true only of the record that the
// library gave it to. A caller that writes a copy has written a new record, which nothing may skip.
const (
	// HeaderRedrive names the queue that has redriven a record. Every other consumer skips the record.
	HeaderRedrive = "stele-redrive"
	// HeaderVia identifies a topic that a mirror has copied a record from. No mirror copies the record back there.
	HeaderVia = "stele-mirror-via"
	// HeaderFirstOffset names the original of a dead letter, a redriven job or a mirrored record. A handler that has
	// already done the original skips the copy.
	HeaderFirstOffset = "stele-first-offset"
)

type keepKey struct{}

// KeepSkipHeaders returns a context whose writes keep their skip headers. It is for the library's own copies of records.
func KeepSkipHeaders(ctx context.Context) context.Context {
	return context.WithValue(ctx, keepKey{}, keepKey{})
}

// WithoutSkipHeaders returns the records without their skip headers. It does not change its argument, and allocates only
// if a record has such a header. ctx may be nil.
func WithoutSkipHeaders(ctx context.Context, records []record.Record) []record.Record {
	for first := range records {
		if !slices.ContainsFunc(records[first].Headers, isSkipHeader) {
			continue
		}

		own := slices.Clone(records)
		for i := first; i < len(own); i++ {
			DropSkipHeaders(ctx, &own[i])
		}
		return own
	}
	return records
}

// DropSkipHeaders is like WithoutSkipHeaders for one record, which it changes. It does not change the slice that
// r.Headers referred to.
func DropSkipHeaders(ctx context.Context, r *record.Record) {
	if !slices.ContainsFunc(r.Headers, isSkipHeader) {
		return
	}
	if ctx != nil && ctx.Value(keepKey{}) != nil {
		return
	}
	r.Headers = slices.DeleteFunc(slices.Clone(r.Headers), isSkipHeader)
}

func isSkipHeader(h record.Header) bool {
	return h.Key == HeaderRedrive || h.Key == HeaderVia || h.Key == HeaderFirstOffset
}
