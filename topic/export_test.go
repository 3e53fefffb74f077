package topic

import (
	"context"

	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/upkeep/gc"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
)

// HasLeft checks with a partition's group that a replica has left it.
func (m *Manager) HasLeft(ctx context.Context, i storage.Incarnation, partition uint32, g storage.GroupID, r storage.ReplicaID) error {
	return m.removals.hasLeft(ctx, gc.Garbage{Incarnation: i, Replica: r, Group: g, Partition: partition})
}

// HasLeftWith is HasLeft for a copy with the given end.
func (m *Manager) HasLeftWith(ctx context.Context, i storage.Incarnation, g storage.GroupID, last storage.Index, term storage.Term, commit storage.Index) error {
	return m.removals.hasLeft(ctx, gc.Garbage{Incarnation: i, Replica: 999, Group: g, End: wire.CopyEnd{Last: last, Term: term, Commit: commit}})
}

// MetadataDigests returns how many digests of the metadata log are in memory.
func (m *Manager) MetadataDigests() int { return len(m.repairer.Metadata().Sums.From(0, 0)) }

func (p *Partition) Enqueue(entry []byte) error {
	return (*partition.Partition)(p).Enqueue(entry, func(error) {})
}

// Begin starts and ends a traced operation.
func (t Trace) Begin(ctx context.Context, op Operation) {
	_, end := t.internal().Begin(ctx, request.Operation(op))
	end(nil)
}

// AppendBatch is like Append for an encoded batch, of which it takes ownership.
func (p *Partition) AppendBatch(data []byte, done func(Ack)) error {
	return (*partition.Partition)(p).AppendBatch(data, func(a partition.Ack) { done(Ack(a)) })
}

// SetLogStart removes the records below start, which must be the beginning of a segment.
func (p *Partition) SetLogStart(start storage.LogStart, done func(error)) error {
	return (*partition.Partition)(p).SetLogStart(start, done)
}

// Seal closes the partition permanently.
func (p *Partition) Seal(done func(error)) error { return (*partition.Partition)(p).Seal(done) }
