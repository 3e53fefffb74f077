package batch

import "github.com/stelelog/stele/internal/engine/ext"

// MirrorSpanSize is the length by which the relay clause of a batch from another cluster is recognized.
const MirrorSpanSize = 64

// Span returns the encoded position of a copied batch in its source, and the feature whose [ext.Admitter] decides
// about the batch. The span of any other batch is nil.
func (b Batch) Span() (ext.ID, []byte) {
	if span := b.Clause(ClauseFanout); span != nil {
		return ext.Fanout, span
	}

	span := b.Clause(ClauseRelay)
	if len(span) == MirrorSpanSize {
		return ext.Mirrors, span
	}
	return ext.Relay, span
}

// IsCopy reports whether data is a batch that advances a stream from another partition. It reads
// only the header of a plain batch.
func IsCopy(data []byte) bool {
	if len(data) < HeaderSize || data[offFormat] != clauseFormat {
		return false
	}
	b, _, err := Read(data)
	return err == nil && (b.Clause(ClauseRelay) != nil || b.Clause(ClauseFanout) != nil)
}
