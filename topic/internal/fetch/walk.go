package fetch

import (
	"bytes"
	"slices"

	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/tap"
)

// A Walker decodes the records of one chunk at a time.
type Walker struct {
	Chunk
	records    topic.BatchRecords
	inBatch    bool
	compressed bool
}

// Reset begins a chunk. The zero Chunk has no records and a nil Stream.
func (w *Walker) Reset(c Chunk) { w.Chunk, w.inBatch = c, false }

// Record stores the next record in r, which the caller may keep, and returns the
// position after it. It returns false at the end of the chunk, and sets Err if
// the chunk is corrupt.
func (w *Walker) Record(r *topic.Record) (after tap.Position, ok bool) {
	for w.Err == nil {
		if w.inBatch && w.records.Next() {
			if offset := w.records.Offset(); offset >= w.from && offset < w.Next.Offset {
				w.copyRecord(r)
				after = w.Next
				after.Offset = offset + 1
				return after, true
			}
			continue
		}
		if w.inBatch {
			w.inBatch, w.Err = false, w.records.Err()
			continue
		}
		if len(w.batches) == 0 {
			break
		}
		var b topic.Batch
		if b, w.batches, w.Err = topic.ReadBatch(w.batches); w.Err == nil {
			w.records.Reset(b)
			w.inBatch, w.compressed = true, b.Codec() != topic.CodecNone
		}
	}
	return after, false
}

// copyRecord copies what the decoder reuses. The chunk's own bytes are never reused.
func (w *Walker) copyRecord(r *topic.Record) {
	*r = *w.records.Record()
	r.Headers = slices.Clone(r.Headers)
	if w.compressed {
		r.Key, r.Value = bytes.Clone(r.Key), bytes.Clone(r.Value)
		for i := range r.Headers {
			r.Headers[i].Value = bytes.Clone(r.Headers[i].Value)
		}
	}
}
