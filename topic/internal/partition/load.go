package partition

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/stelelog/stele/internal/msglimit"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/access"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/machine/compact"
	"github.com/stelelog/stele/topic/internal/wire"
	"github.com/stelelog/stele/topic/record"
)

// LoadEntries validates a chunk of restored batches and returns the entries that append it, with
// base offsets set. Message IDs are kept if c.MessageIDs is set and they are within their window, by Partition.Cutoff.
//
// Append times are kept even if they are in the future, since it may be the clocks that are wrong. A rewind
// then corrects them, in a way that is undone if so.
func LoadEntries(
	c access.Chunk,
	to storage.Incarnation,
	compacted bool,
	cutoff func(age time.Duration) int64,
	records *batch.Records,
) (entries []batch.Batch, err error) {
	if c.From < 0 || c.To < c.From || c.To > access.MaxLoadOffset {
		return nil, batch.Corrupt("invalid offset range [%d, %d) to restore", c.From, c.To)
	}
	next := c.From
	add := func(b batch.Batch, sparse bool, terms []byte) {
		b = b.WithCondition(next)
		if sparse {
			b = b.WithClause(batch.ClauseCompacted, compact.Origin{}.Encode())
		}
		if terms != nil && c.MessageIDs {
			b = b.WithClause(batch.ClauseMessageIDs, terms)
		}
		b.SetBaseOffset(next)
		entries = append(entries, b)
		next = b.End()
	}
	skipTo := func(end storage.Offset) {
		for next < end {
			add(batch.NewHole(to, uint32(min(end-next, math.MaxUint32))), true, nil)
		}
	}
	for rest := c.Batches; len(rest) > 0; {
		var b batch.Batch
		if b, rest, err = batch.Read(rest); err != nil {
			return nil, err
		}
		if base := b.BaseOffset(); b.Kind() != record.KindData || base < next || base > c.To || b.End() > c.To {
			return nil, batch.Corrupt("a batch of kind %d at offset %d, in invalid offset range [%d, %d) to restore", b.Kind(), base, next, c.To)
		}
		if err := records.CheckLoaded(b, compacted); err != nil {
			return nil, err
		}
		skipTo(b.BaseOffset())
		add(b.CopyFor(to, b.Stamp()), compacted, restoredTerms(b, cutoff))
	}
	if compacted && next < c.To && len(c.Batches) > 0 { // without any, the records have expired
		return nil, batch.Corrupt("a restored range of a compacted partition ends with offsets that have no records")
	}
	skipTo(c.To)
	return entries, nil
}

// CutChunk divides a chunk of restored batches into consecutive chunks that each fit a request. The error
// is a *record.TooLargeError if one record alone does not.
func CutChunk(c access.Chunk, limit msglimit.Limit) ([]access.Chunk, error) {
	if limit.CheckBatch(len(c.Batches)) == nil {
		return []access.Chunk{c}, nil
	}

	var chunks []access.Chunk
	open := access.Chunk{From: c.From}
	for data := c.Batches; len(data) > 0; {
		b, rest, err := batch.Read(data)
		if err != nil {
			return nil, err
		}
		data = rest

		pieces, err := b.Cut(limit)
		if err != nil {
			return nil, err
		}
		for _, piece := range pieces {
			full := limit.CheckBatch(len(open.Batches)+len(piece.Bytes())) != nil
			if full && len(open.Batches) > 0 {
				chunks = append(chunks, open)
				open = access.Chunk{From: open.To}
			}
			open.Batches = append(open.Batches, piece.Bytes()...)
			open.To = piece.End()
		}
	}

	open.To = c.To
	return append(chunks, open), nil
}

// NeedsHoles reports whether a chunk has a batch from a compaction pass.
func NeedsHoles(c access.Chunk) bool {
	for b, rest, err := batch.Read(c.Batches); err == nil; b, rest, err = batch.Read(rest) {
		if b.IsCompacted() {
			return true
		}
	}
	return false
}

// AppendLoaded proposes entries in order, pipelined up to the partition's limit, and waits for
// them.
func (p *Partition) AppendLoaded(ctx context.Context, entries []batch.Batch) error {
	results := make(chan error, len(entries))
	call := Waiter{Done: func(a Ack) { results <- loadError(a.Err) }}
	for pending := 0; len(entries) > 0 || pending > 0; {
		if len(entries) > 0 {
			e := entries[0]
			e.SetBaseOffset(0)
			switch err := p.batches.enqueue(e.Bytes(), len(e.Bytes()), call); {
			case err == nil:
				entries = entries[1:]
				pending = pending + 1
				continue
			case pending == 0 || !errors.Is(err, record.ErrOverloaded):
				return err
			}
		}
		if err := Await(ctx, results); err != nil {
			return err
		}
		pending--
	}
	return nil
}

// loadError converts the result of appending a restored batch. A partition that ends beyond the
// batch got it from an earlier attempt.
func loadError(err error) error {
	conflict, ok := errors.AsType[*record.ConflictError](err)
	switch {
	case !ok:
		return err
	case conflict.Next > conflict.Expected:
		return nil
	}
	return raftlog.Retry(wire.WithoutOutcome(err))
}
