package storage

import (
	"encoding/binary"
	"fmt"

	"github.com/stelelog/stele/internal/codec"
)

// appendJournalFrame appends the encoded frame to b.
func appendJournalFrame(b []byte, f *Frame) []byte {
	kind := f.Kind
	if kind == FrameReset && f.Begin.Log != nil {
		kind = frameStaged
	}
	b = appendFrameHead(b, kind, f.Group, f.Replica)

	switch kind {
	case FrameAppend, FrameCarry:
		b = appendHardState(b, f.Hard)
		b = appendEntries(b, f.Entries)
	case FrameCreated, FrameReset:
		b = appendBegin(b, f.Begin)
	case frameStaged:
		b = appendStaged(appendBegin(b, f.Begin), f.Begin.Log)
	}
	return b
}

func appendFrameHead(b []byte, kind FrameKind, group GroupID, replica ReplicaID) []byte {
	b = binary.AppendUvarint(b, uint64(kind))
	b = binary.AppendUvarint(b, uint64(group))
	return binary.AppendUvarint(b, uint64(replica))
}

// appendStaged appends the position of a log that was copied from another replica, except for
// the fields that Begin also has.
func appendStaged(b []byte, p *LogPosition) []byte {
	for _, v := range [...]uint64{uint64(p.StartIndex), uint64(p.StartTerm), uint64(p.SegIndex), uint64(p.SegOffset),
		uint64(p.SegBytes), uint64(p.AuxIndex)} {
		b = binary.AppendUvarint(b, v)
	}
	return b
}

func appendHardState(b []byte, h HardState) []byte {
	b = binary.AppendUvarint(b, uint64(h.Term))
	b = binary.AppendUvarint(b, uint64(h.Vote))
	return binary.AppendUvarint(b, uint64(h.Commit))
}

func appendEntries(b []byte, entries []Entry) []byte {
	b = appendEntriesHead(b, entries)
	for i := range entries {
		b = append(appendEntryHead(b, &entries[i]), entries[i].Data...)
	}
	return b
}

func appendEntriesHead(b []byte, entries []Entry) []byte {
	if len(entries) == 0 {
		return append(b, 0, 0)
	}
	b = binary.AppendUvarint(b, uint64(entries[0].Index))
	return binary.AppendUvarint(b, uint64(len(entries)))
}

// appendEntryHead appends all of an entry but its Data.
func appendEntryHead(b []byte, e *Entry) []byte {
	b = binary.AppendUvarint(b, uint64(e.Term))
	if e.ref != nil {
		return appendReference(append(b, byte(e.Kind)|referenceFlag), e.ref)
	}
	b = append(b, byte(e.Kind))
	return binary.AppendUvarint(b, uint64(len(e.Data)))
}

func appendBegin(b []byte, g *Begin) []byte {
	b = codec.AppendBytes(b, g.Dir)
	b = binary.AppendUvarint(b, g.Reset)
	b = binary.AppendUvarint(b, uint64(g.Index))
	b = binary.AppendUvarint(b, uint64(g.Term))
	b = binary.AppendUvarint(b, uint64(g.NextOffset))
	return appendConf(b, &g.Conf)
}

func appendConf(b []byte, c *ConfState) []byte {
	for _, ids := range [...][]ReplicaID{c.Voters, c.Learners, c.VotersOutgoing, c.LearnersNext} {
		b = binary.AppendUvarint(b, uint64(len(ids)))
		for _, id := range ids {
			b = binary.AppendUvarint(b, uint64(id))
		}
	}
	return codec.AppendBool(b, c.AutoLeave)
}

// decodeFrames reads the body of one journal write. The data of the entries aliases it.
func decodeFrames(body []byte) ([]Frame, error) {
	var frames []Frame
	d := newDecoder(body)
	for d.Len() > 0 {
		f := d.frame()
		if d.Err() != nil {
			return nil, fmt.Errorf("frame %d of the journal write: %w", len(frames), d.Err())
		}
		frames = append(frames, f)
	}
	return frames, nil
}

func (d *decoder) frame() Frame {
	kind := d.Uvarint()
	f := Frame{Group: GroupID(d.Uvarint()), Replica: ReplicaID(d.Uvarint())}
	switch {
	case d.Err() != nil:
		return f
	case kind < uint64(FrameAppend) || kind > uint64(frameStaged):
		d.Fail(fmt.Errorf("kind %d %w", kind, errUnknown))
		return f
	}

	f.Kind = FrameKind(kind)
	switch f.Kind {
	case FrameAppend, FrameCarry:
		f.Hard = d.hardState()
		f.Entries = d.entries()
	case FrameCreated, FrameReset:
		f.Begin = d.begin()
	case frameStaged:
		f.Kind = FrameReset
		f.Begin = d.begin()
		f.Begin.Log = d.staged(f.Begin)
	}
	return f
}

// staged decodes the position of a copied log that replaces a replica's log.
func (d *decoder) staged(g *Begin) *LogPosition {
	p := &LogPosition{
		Reset:      g.Reset,
		LastIndex:  g.Index,
		LastTerm:   g.Term,
		NextOffset: g.NextOffset,
		Exists:     true,
		StartIndex: Index(d.Uvarint()),
		StartTerm:  Term(d.Uvarint()),
		SegIndex:   Index(d.Uvarint()),
		SegOffset:  d.offset(),
		SegBytes:   int64(d.offset()),
		AuxIndex:   Index(d.Uvarint()),
	}
	if err := checkPosition(*p); d.Err() == nil && err != nil {
		d.Fail(err)
	}
	return p
}

func (d *decoder) hardState() HardState {
	return HardState{Term: Term(d.Uvarint()), Vote: ReplicaID(d.Uvarint()), Commit: Index(d.Uvarint())}
}

func (d *decoder) entries() []Entry {
	index := Index(d.Uvarint())
	n := d.Count(3)
	if n == 0 || d.Err() != nil {
		return nil
	}

	entries := make([]Entry, n)
	for i := range entries {
		e := &entries[i]
		e.Index = index + Index(i)
		e.Term = Term(d.Uvarint())
		kind := d.Byte()
		e.Kind = EntryKind(kind &^ referenceFlag)
		if e.Kind > EntryConfChangeV2 {
			d.Fail(fmt.Errorf("entry kind %d %w", kind, errUnknown))
		}

		if kind&referenceFlag != 0 {
			e.ref = d.reference()
		} else if size := d.Uvarint(); size > 0 {
			e.Data = d.Take(size)
		}
	}
	return entries
}

func (d *decoder) begin() *Begin {
	return &Begin{
		Dir:        d.string(),
		Reset:      d.Uvarint(),
		Index:      Index(d.Uvarint()),
		Term:       Term(d.Uvarint()),
		NextOffset: d.offset(),
		Conf:       d.conf(),
	}
}

func (d *decoder) string() string { return string(d.Take(d.Uvarint())) }

func (d *decoder) offset() Offset {
	v := Offset(d.Uvarint())
	if v < 0 {
		d.Fail(fmt.Errorf("offset %d is negative", v))
	}
	return v
}

func (d *decoder) conf() ConfState {
	return ConfState{
		Voters:         d.ids(),
		Learners:       d.ids(),
		VotersOutgoing: d.ids(),
		LearnersNext:   d.ids(),
		AutoLeave:      d.bool(),
	}
}

func (d *decoder) ids() []ReplicaID {
	n := d.Count(1)
	if n == 0 {
		return nil
	}
	ids := make([]ReplicaID, n)
	for i := range ids {
		ids[i] = ReplicaID(d.Uvarint())
	}
	return ids
}
