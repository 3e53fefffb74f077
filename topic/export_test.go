package topic

import (
	"bytes"
	"context"
	"io"

	"github.com/stelelog/stele/topic/internal/partition"
	"github.com/stelelog/stele/topic/internal/producer"
	"github.com/stelelog/stele/topic/internal/request"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/upkeep/gc"
	"github.com/stelelog/stele/topic/internal/wire"
)

// OpenGroup is Group, or nil if the replica is not open.
func (m *Manager) OpenGroup(i storage.Incarnation, partition uint32) *raftlog.Group {
	if r := m.replica(address{Incarnation: i, Partition: partition}); r != nil {
		return r.Group
	}
	return nil
}

// Group is the raft group of a replica on this node.
func (m *Manager) Group(i storage.Incarnation, partition uint32) *raftlog.Group {
	return m.replica(address{Incarnation: i, Partition: partition}).Group
}

// HasLeft checks with a partition's group that a replica has left it.
func (m *Manager) HasLeft(ctx context.Context, i storage.Incarnation, partition uint32, g storage.GroupID, r storage.ReplicaID) error {
	return m.removals.hasLeft(ctx, gc.Garbage{Incarnation: i, Replica: r, Group: g, Partition: partition})
}

// HasLeftWith is HasLeft for a copy with the given end.
func (m *Manager) HasLeftWith(ctx context.Context, i storage.Incarnation, g storage.GroupID, last storage.Index, term storage.Term, commit storage.Index) error {
	return m.removals.hasLeft(ctx, gc.Garbage{Incarnation: i, Replica: 999, Group: g, End: wire.CopyEnd{Last: last, Term: term, Commit: commit}})
}

// ChangeFill returns a writer of log copy messages that alters the snapshot index in the cut,
// and calls ended after the last message.
func ChangeFill(w io.Writer, change func(aux *storage.Index), ended func()) io.Writer {
	return &fillChanger{w: w, change: change, ended: ended}
}

type fillChanger struct {
	w      io.Writer
	buf    []byte
	change func(aux *storage.Index)
	ended  func()
}

func (f *fillChanger) Write(b []byte) (int, error) {
	f.buf = append(f.buf, b...)
	for {
		in := bytes.NewReader(f.buf)
		kind, body, err := wire.ReadFill(in, nil)
		if err != nil {
			return len(b), nil // incomplete message
		}
		f.buf = f.buf[len(f.buf)-in.Len():]
		if kind == wire.FillIsCut {
			cut, err := wire.DecodeFillCut(body)
			if err != nil {
				return 0, err
			}
			f.change(&cut.Aux)
			body = cut.Encode()
		}
		if err := wire.WriteFill(f.w, kind, body); err != nil {
			return 0, err
		}
		if kind == wire.FillEnd {
			f.ended()
		}
	}
}

// MetadataDigests returns how many digests of the metadata log are in memory.
func (m *Manager) MetadataDigests() int { return len(m.repairer.Metadata().Sums.From(0, 0)) }

func (p *Partition) Enqueue(entry []byte) error {
	return (*partition.Partition)(p).Enqueue(entry, func(error) {})
}

func (p *Producer) Internal() *producer.Producer { return (*producer.Producer)(p) }

// Begin starts and ends a traced operation.
func (t Trace) Begin(ctx context.Context, op Operation) {
	_, end := t.internal().Begin(ctx, request.Operation(op))
	end(nil)
}
