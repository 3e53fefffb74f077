package fetch

import (
	"bytes"
	"slices"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A chunk is the result of one read of a partition. It may advance the position without records.
type chunk struct {
	from    storage.Offset
	to      ext.Position // after the chunk, unless last is set
	batches []byte
	clean   storage.Offset // see tap.Read.Clean
	skipped int64          // offsets before the chunk that retention removed unread
	last    bool           // the stream has ended; the chunk is empty
	err     error          // why it ended; nil at the end of a bounded stream
}

// A walker decodes the records of one chunk at a time.
type walker struct {
	chunk
	at         ext.Position // after the last record returned
	records    topic.BatchRecords
	count      int   // records in the current batch
	stamp      int64 // its append time, Unix ms
	inBatch    bool
	compressed bool
}

func (w *walker) reset(c chunk) {
	w.chunk = c
	w.inBatch = false
	w.at = c.to
	w.at.Offset = c.from
}

// next stores the next record in r, which the caller may keep. It returns false at the
// end of the chunk, and sets err if the chunk is corrupt.
func (w *walker) next(r *topic.Record) bool {
	for w.err == nil {
		if w.inBatch && w.records.Next() {
			// The first and last batch may reach beyond the chunk.
			if offset := w.records.Offset(); offset >= w.from && offset < w.to.Offset {
				w.copyRecord(r)
				w.at.Offset = offset + 1
				return true
			}
			continue
		}

		if w.inBatch {
			w.inBatch = false
			w.err = w.records.Err()
			continue
		}

		if len(w.batches) == 0 {
			break
		}
		var b topic.Batch
		if b, w.batches, w.err = topic.ReadBatch(w.batches); w.err == nil {
			w.records.Reset(b)
			w.inBatch = true
			w.compressed = b.Codec() != topic.CodecNone
			w.count = int(b.Count())
			w.stamp = b.Stamp()
		}
	}
	return false
}

// unpacked estimates the bytes of the decompressed batch from its current record.
func (w *walker) unpacked() int {
	if !w.inBatch || !w.compressed {
		return 0
	}
	return int(min(int64(w.count)*int64(w.records.Record().Size()), batch.MaxSize))
}

// copyRecord stores the current record in r, and clones the memory that the decoder reuses. The
// chunk's own bytes are never reused.
func (w *walker) copyRecord(r *topic.Record) {
	*r = *w.records.Record()
	r.Headers = slices.Clone(r.Headers)
	if w.compressed {
		r.Key = bytes.Clone(r.Key)
		r.Value = bytes.Clone(r.Value)
		for i := range r.Headers {
			r.Headers[i].Value = bytes.Clone(r.Headers[i].Value)
		}
	}
}
