package rsm

import (
	"encoding/binary"
	"errors"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Formats, from cluster version 5. A size in parentheses is in bytes, and other numbers
// are uvarints.
//
//	partition 0  key    version(1) | kind(1) | tag | recovery epoch | session(8) | sequence
//	             value  kind 1: the command
//	                    kind 2: id(8) | first chunk | last chunk | size | CRC-32C | progress
//	partition 1  key    version(1) | id(8) | next offset | chunk number
//	             value  up to 512 KiB of the snapshot
//
//	position     version(1) | incarnation(16) | recovery epoch | progress
//	progress     next offset | tag | base | epoch | bytes | last extent | previous extent
//	extent       next offset | first chunk | size
//
// Cluster version 8 adds three kinds. Until a log has one of them, its control is zero and is left
// out, so that older clients can read its markers.
//
//	partition 0  key    kinds 3 and 4: as above | term
//	             value  kind 3: nothing
//	                    kind 4: the command
//	                    kind 5: as for kind 2, with a progress of zeros
//
//	progress     as above | control
//	control      term | id of the load(8) | still empty(1)
//	term         token | id(8)
//
// From cluster version 12, a record of either partition may have the header batch.RemovalHeader. Replicas ignore it.
const version = 1

var errMalformed = raftlog.Refused(errors.New("state: malformed data, or data of a newer release"))

type kind uint8

const (
	kindCommand kind = 1
	kindMarker  kind = 2
	kindLead    kind = 3 // begins a term
	kindFenced  kind = 4 // a command that counts only within its term
	kindLoad    kind = 5 // a marker that every replica restores, if the machine is empty
)

func (k kind) hasTerm() bool { return k == kindLead || k == kindFenced }

// An envelope is the metadata of a log entry, stored as its record's key.
type envelope struct {
	kind     kind
	tag      uint32 // from the topic's incarnation; not 0
	recovery uint32 // the cluster's recovery epoch
	proposal
	term Term // zero unless kind.hasTerm
}

// A proposal identifies a command to the replica that waits for its result. It is zero
// if none does.
type proposal struct{ session, sequence uint64 }

// A marker is the log entry that commits a snapshot whose chunks have been written.
type marker struct {
	id          uint64
	first, last storage.Offset // of its chunks, between which other snapshots may have theirs
	size        int64
	checksum    uint32
	progress    // as of the snapshot
}

func (m *marker) extent() extent { return extent{m.next, m.first, m.size} }

// A notice is an empty chunk whose id no marker has, so readers skip it like those of any unfinished
// snapshot. Its number says what it means; see turn.go.
const (
	noticeID      = 0
	noticeClaim   = 0
	noticeFailure = 1
)

// loadFailed is the number of an empty chunk which says that the load with its id will never be committed.
// No marker has that id either.
const loadFailed = math.MaxUint64

// A chunkKey is the key of a part of a snapshot.
type chunkKey struct {
	id     uint64
	next   storage.Offset // first entry that the snapshot lacks; 0 for a load
	number uint64
}

func newDecoder(b []byte) codec.Decoder {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	return d
}

func readInt(d *codec.Decoder) int64             { return int64(d.UvarintMax(math.MaxInt64)) }
func readOffset(d *codec.Decoder) storage.Offset { return storage.Offset(readInt(d)) }

func (e envelope) encode() []byte {
	b := codec.AppendUvarints(append(make([]byte, 0, 32), version, byte(e.kind)), uint64(e.tag), uint64(e.recovery))
	b = codec.AppendUvarints(binary.LittleEndian.AppendUint64(b, e.session), e.sequence)
	if e.kind.hasTerm() {
		b = e.term.append(b)
	}
	return b
}

func decodeEnvelope(b []byte) (envelope, error) {
	d := newDecoder(b)
	e := envelope{kind(d.Byte()), d.Uvarint32(), d.Uvarint32(), proposal{d.Fixed64(), d.Uvarint()}, Term{}}
	if e.kind < kindCommand || e.kind > kindLoad {
		d.Failf("entry of kind %d", e.kind)
	}
	if e.kind.hasTerm() {
		e.term = readTerm(&d)
	}
	return e, d.End()
}

func (t Term) append(b []byte) []byte {
	return binary.LittleEndian.AppendUint64(codec.AppendUvarints(b, t.token), t.id)
}

func readTerm(d *codec.Decoder) Term { return Term{d.Uvarint(), d.Fixed64()} }

func (c control) append(b []byte) []byte {
	if c == (control{}) {
		return b
	}
	b = binary.LittleEndian.AppendUint64(c.term.append(b), c.load)
	return codec.AppendBool(b, c.stillEmpty)
}

func readControl(d *codec.Decoder) control {
	if d.Len() == 0 {
		return control{}
	}
	return control{readTerm(d), d.Fixed64(), d.Bool()}
}

func (p *progress) append(b []byte) []byte {
	b = codec.AppendUvarints(b, uint64(p.next), uint64(p.tag), uint64(p.base), uint64(p.epoch), uint64(p.bytes))
	for _, e := range [...]extent{p.last, p.previous} {
		b = codec.AppendUvarints(b, uint64(e.next), uint64(e.first), uint64(e.size))
	}
	return p.control.append(b)
}

func readProgress(d *codec.Decoder) progress {
	readExtent := func() extent { return extent{readOffset(d), readOffset(d), readInt(d)} }
	return progress{readOffset(d), d.Uvarint32(), d.Uvarint32(), d.Uvarint32(), readInt(d), readExtent(), readExtent(), readControl(d)}
}

func (p *position) encode() []byte {
	b := append(append(make([]byte, 0, 64), version), p.incarnation[:]...)
	return p.append(codec.AppendUvarints(b, uint64(p.recovery)))
}

func decodePosition(b []byte) (p position, err error) {
	d := newDecoder(b)
	d.Fill(p.incarnation[:])
	p.recovery = d.Uvarint32()
	p.progress = readProgress(&d)
	return p, d.End()
}

func (m *marker) encode() []byte {
	b := binary.LittleEndian.AppendUint64(nil, m.id)
	return m.append(codec.AppendUvarints(b, uint64(m.first), uint64(m.last), uint64(m.size), uint64(m.checksum)))
}

func decodeMarker(b []byte) (marker, error) {
	d := codec.NewDecoder(b, errMalformed)
	m := marker{d.Fixed64(), readOffset(&d), readOffset(&d), readInt(&d), d.Uvarint32(), readProgress(&d)}
	return m, d.End()
}

func (k chunkKey) encode() []byte {
	return codec.AppendUvarints(binary.LittleEndian.AppendUint64([]byte{version}, k.id), uint64(k.next), k.number)
}

func decodeChunkKey(b []byte) (chunkKey, error) {
	d := newDecoder(b)
	k := chunkKey{d.Fixed64(), readOffset(&d), d.Uvarint()}
	return k, d.End()
}
