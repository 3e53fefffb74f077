package topic

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"math"
	"slices"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/compact"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/stage"
	"github.com/stelelog/stele/topic/internal/wire"
)

// A staged topic is filled with ordinary data entries. Each has a condition, which
// fixes its offset and makes a repeated request harmless. Offsets without records are
// taken by holes: compacted batches that are empty, which readers never see.
//
// featureLoad addresses the partition itself. The response is empty, and the request
// is a stage.Chunk:
//
//	 0    8  from
//	 8    8  to
//	16       batches
const featureLoad ext.ID = 255

// stager implements stage.Loader.
type stager struct{ m *Manager }

func (s stager) Create(ctx context.Context, name string, config metastore.TopicConfig) (t metastore.Topic, err error) {
	m := s.m
	ctx, cancel, err := m.whileOpen(ctx)
	defer cancel()
	if err == nil {
		err = m.barrier(ctx)
	}
	if old, ok := m.cfg.Meta.StagedTopic(name); ok && err == nil {
		err = s.Discard(ctx, old.Incarnation)
	}
	if err == nil {
		t, err = m.cfg.Meta.StageTopic(ctx, name, config)
	}
	return t, endOf(ctx, err)
}

func (s stager) Discard(ctx context.Context, i storage.Incarnation) error {
	meta := s.m.cfg.Meta
	ctx, cancel, err := s.m.whileOpen(ctx)
	defer cancel()
	if err == nil {
		err = meta.DiscardTopic(ctx, i)
	}
	if err == nil {
		err = meta.Session(ctx)
	}
	if err != nil {
		return endOf(ctx, err)
	}
	t, err := meta.TopicByIncarnation(i)
	if err == nil && t.State == metastore.TopicDeleting {
		err = s.m.finishDelete(ctx, &t)
	}
	return endOf(ctx, err)
}

func (s stager) Trim(ctx context.Context, p ext.Partition, before storage.Offset) error {
	_, err := s.m.requestCleanup(ctx, address{Incarnation: p.Incarnation, Partition: p.Index}, cleanupDelete, before)
	return err
}

func (s stager) Load(ctx context.Context, p ext.Partition, c stage.Chunk) error {
	body := append(wire.AppendOffset(wire.AppendOffset(nil, c.From), c.To), c.Batches...)
	_, err := extHost(s).Call(ctx, ext.Request{To: p, Feature: featureLoad, Body: body, Idempotent: true})
	return err
}

// isStaged reports whether r's topic may still be staged.
func (m *Manager) isStaged(r *replica) bool {
	t, err := m.cfg.Meta.TopicByIncarnation(r.Incarnation)
	return err != nil || t.IsSystem()
}

// serveLoad appends the part of a chunk that the partition lacks.
func (m *Manager) serveLoad(ctx context.Context, r *replica, request []byte) error {
	if len(request) < 16 || !m.isStaged(r) {
		return wire.Malformed("load request of %d bytes, or for a published topic", len(request))
	}
	if _, err := r.activeTerm(); err != nil {
		return err
	}
	c := stage.Chunk{From: wire.ReadOffset(request), To: wire.ReadOffset(request[8:]), Batches: request[16:]}
	records := m.builders.walk()
	entries, err := loadEntries(c, r.Incarnation, r.part.compacted, m.stampClock.Now().UnixMilli(), records)
	m.builders.endWalk(records)
	if err != nil {
		return err
	}
	end, err := r.part.HighWatermark()
	if err != nil {
		return err
	}
	entries = slices.DeleteFunc(entries, func(e Batch) bool { return e.end() <= end })
	return r.part.appendLoaded(ctx, entries)
}

// appendLoaded proposes entries in order, as many at once as the partition takes, and
// waits for them.
func (p *Partition) appendLoaded(ctx context.Context, entries []Batch) error {
	results := make(chan error, len(entries))
	call := joined{done: func(a Ack) { results <- loadError(a.Err) }}
	for pending := 0; len(entries) > 0 || pending > 0; {
		if len(entries) > 0 {
			e := entries[0]
			e.setBaseOffset(0)
			switch err := p.batches.enqueue(e.data, len(e.data), call); {
			case err == nil:
				entries, pending = entries[1:], pending+1
				continue
			case pending == 0 || !errors.Is(err, ErrOverloaded):
				return err
			}
		}
		if err := await(ctx, results); err != nil {
			return err
		}
		pending--
	}
	return nil
}

// loadError interprets the result of an entry of a chunk. A partition that is past
// the entry got it from an earlier attempt.
func loadError(err error) error {
	conflict, ok := errors.AsType[*ConflictError](err)
	switch {
	case !ok:
		return err
	case conflict.Next > conflict.Expected:
		return nil
	}
	return raftlog.Retry(wire.WithoutOutcome(err))
}

// loadEntries validates a chunk and returns the entries that append it, with base
// offsets set. Append stamps are kept unless they are later than now.
func loadEntries(c stage.Chunk, to storage.Incarnation, compacted bool, now int64, records *BatchRecords) (entries []Batch, err error) {
	if c.From < 0 || c.To < c.From || c.To > stage.MaxOffset {
		return nil, corrupt("a chunk of offsets [%d, %d)", c.From, c.To)
	}
	next := c.From
	add := func(b Batch, sparse bool) {
		if b = b.withCondition(next); sparse {
			b = b.withClause(clauseCompacted, compact.Origin{}.Encode())
		}
		b.setBaseOffset(next)
		entries, next = append(entries, b), b.end()
	}
	skipTo := func(end storage.Offset) {
		for next < end {
			hole := newBatch(KindData, BatchInfo{Incarnation: to}, nil)
			binary.LittleEndian.PutUint32(hole.data[offCount:], uint32(min(end-next, math.MaxUint32)))
			add(hole, true)
		}
	}
	for rest := c.Batches; len(rest) > 0; {
		var b Batch
		if b, rest, err = ReadBatch(rest); err != nil {
			return nil, err
		}
		if base := b.BaseOffset(); b.Kind() != KindData || base < next || base > c.To || b.end() > c.To {
			return nil, corrupt("a batch of kind %d at offset %d, in a chunk of offsets [%d, %d)", b.Kind(), base, next, c.To)
		}
		if err := records.checkLoaded(b, compacted); err != nil {
			return nil, err
		}
		skipTo(b.BaseOffset())
		add(b.copyFor(to, min(b.Stamp(), now)), compacted)
	}
	if compacted && next < c.To {
		return nil, corrupt("a chunk of a compacted partition ends with a hole")
	}
	skipTo(c.To)
	return entries, nil
}

// checkLoaded validates the records of a batch from a backup.
func (it *BatchRecords) checkLoaded(b Batch, compacted bool) error {
	if !compacted {
		return it.checkProposal(b)
	}
	for it.Reset(b); it.Next(); {
	}
	if it.next != it.count {
		return cmp.Or(it.err, corrupt("no record at the last offset"))
	}
	return it.err
}

// copyFor returns b's records as an unsigned batch of another topic, without producer
// and clauses.
func (b Batch) copyFor(to storage.Incarnation, stamp int64) Batch {
	out := newBatch(KindData, BatchInfo{Incarnation: to}, b.records())
	out.data[offCodec] = b.data[offCodec]
	binary.LittleEndian.PutUint32(out.data[offCount:], b.Count())
	binary.LittleEndian.PutUint32(out.data[offRecordsSize:], uint32(b.recordsSize()))
	binary.LittleEndian.PutUint64(out.data[offStamp:], uint64(stamp))
	binary.LittleEndian.PutUint64(out.data[offMaxTime:], uint64(b.MaxTimestamp()))
	return out
}
