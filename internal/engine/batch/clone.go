package batch

import (
	"bytes"
	"slices"

	"github.com/stelelog/stele/topic/record"
)

// CloneRecord returns a copy of r that shares no bytes with it. Null fields stay null.
func CloneRecord(r record.Record) record.Record {
	r.Key = bytes.Clone(r.Key)
	r.Value = bytes.Clone(r.Value)
	r.Headers = slices.Clone(r.Headers)
	for i := range r.Headers {
		r.Headers[i].Value = bytes.Clone(r.Headers[i].Value)
	}
	return r
}
