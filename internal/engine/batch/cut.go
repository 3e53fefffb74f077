package batch

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/network/msglimit"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// Cut returns a stored data batch as batches that fit limit: itself if it does, and otherwise pieces with
// the same records, offsets and append time. Pieces have no producer, and only the clauses that describe
// their records. The error is a *record.TooLargeError if one record alone does not fit.
func (b Batch) Cut(limit msglimit.Limit) ([]Batch, error) {
	if b.Fits(limit) {
		return []Batch{b}, nil
	}

	var pieces []Batch
	var builder Builder
	var it Records
	pieceBytes := limit.Half(record.TargetBatchSize)
	it.Reset(b)
	for more := it.Next(); more; {
		base := it.Offset()
		builder.Reset(time.Time{}) // a zero timestamp stays zero
		for more && (builder.Count() == 0 || builder.Size()+it.Record().Size() <= pieceBytes) {
			builder.SkipTo(uint32(it.Offset() - base))
			builder.Append(it.Record())
			more = it.Next()
		}

		piece := b.buildPiece(&builder, base)
		if err := limit.CheckBatch(piece.plainSize()); err != nil {
			return nil, fmt.Errorf("the record at offset %d: %w", base, err)
		}
		pieces = append(pieces, piece)
	}
	return pieces, it.Err()
}

// Fits reports whether a stored data batch can be copied whole under limit.
func (b Batch) Fits(limit msglimit.Limit) bool { return limit.CheckBatch(b.plainSize()) == nil }

// plainSize returns the size of b without its clauses, for which a limit leaves space.
func (b Batch) plainSize() int { return HeaderSize + len(b.records()) }

// buildPiece returns the records in builder as the piece of b that starts at base.
func (b Batch) buildPiece(builder *Builder, base storage.Offset) Batch {
	builder.SetStamp(b.Stamp())
	piece := Of(builder.Build(Info{Incarnation: b.Incarnation(), Codec: b.Codec()}))
	for _, t := range []clauseType{ClauseCompacted, ClauseMessageIDs} {
		if body := b.Clause(t); body != nil {
			piece = piece.WithClause(t, body)
		}
	}

	piece.SetBaseOffset(base)
	return piece
}
