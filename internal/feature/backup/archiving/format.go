package archiving

import (
	"bytes"
	"errors"
	"math"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Formats. A size in parentheses is in bytes, other numbers are uvarints, and texts and [lists]
// begin with their length. Times and durations are in ms. These are cluster-wide settings:
//
//	_stele.backup   the time at which the last successful backup began, as decimal text
//	_stele.archive  version(1) | revision | every | max hold | writer | claim | verified | released(1) |
//	                history | parent | epoch | number | last(16) | [pending(16)] |
//	                base time | base bytes | new bytes | lost | breaks | break time | break | failure | upkeep |
//	                paused | [excluded topic]
//
// A state without exclusions has version 1 and ends before their list. One with them has version 2, and needs
// cluster version 7, as operation 6 does. Releases that lack operations 7 and 8 refuse them.
//
// A request is version(1) | op(1) | body.
//
//	op          body                            response
//	1 advance   [partition | offset]
//	2 survey    [partition]                     [replica | term | applied | [voter]]
//	3 flush
//	4 ping      ticket
//	5 await     ticket                          ticket
//	6 save      incarnation(16) | deletes(1)
//	7 stage                                     stage(1)
//	8 freeze    archived freeze, or 0           freeze | archived(1)
//
//	partition   incarnation(16) | index
//	ticket      claim | round | done(1)
const (
	version          = 1
	versionExcluding = 2
	stateKey         = "_stele.archive"
	backupKey        = reserved.LastBackup

	// MaxPending bounds State.Pending.
	MaxPending = 256
	// MaxExclude bounds State.Exclude.
	MaxExclude = 100
	maxText    = 1000
)

const (
	opAdvance byte = iota + 1
	opSurvey
	opFlush
	opPing
	opAwait
	opSave
	opStage
	opFreeze
)

var errMalformed = raftlog.Refused(errors.New("archive: malformed state or request"))

func newDecoder(b []byte) *codec.Decoder { return new(codec.NewDecoder(b, errMalformed)) }

func readInt(d *codec.Decoder) int64 { return int64(d.UvarintMax(math.MaxInt64)) }

func readDuration(d *codec.Decoder) time.Duration {
	return time.Duration(d.UvarintMax(math.MaxInt64/uint64(time.Millisecond))) * time.Millisecond
}

func (s *State) encode() []byte {
	b := codec.AppendUvarints([]byte{version}, s.revision)
	b = codec.AppendUvarints(b, s.Every.Milliseconds(), s.MaxHold.Milliseconds())
	b = codec.AppendUvarints(b, uint64(s.Writer), s.Claim, uint64(max(s.Verified, 0)))
	b = codec.AppendBool(b, s.Released)

	b = codec.AppendBytes(b, s.History)
	b = codec.AppendBytes(b, s.Parent)
	b = codec.AppendUvarints(b, s.Epoch, s.Number)
	b = codec.AppendUvarints(append(b, s.Last[:]...), len(s.Pending))
	for _, id := range s.Pending {
		b = append(b, id[:]...)
	}

	b = codec.AppendUvarints(b, max(s.BaseTime, 0), s.BaseBytes, s.NewBytes)

	b = codec.AppendUvarints(b, s.Lost, s.Breaks, uint64(max(s.BreakTime, 0)))
	b = codec.AppendBytes(b, s.Break)
	b = codec.AppendBytes(b, s.Failure)
	b = codec.AppendBytes(b, s.Upkeep)
	b = codec.AppendUvarints(b, s.Paused.Milliseconds())

	// Without exclusions, the state keeps the version that older releases read.
	if len(s.Exclude) == 0 {
		return b
	}
	b[0] = versionExcluding
	b = codec.AppendUvarints(b, len(s.Exclude))
	for _, name := range s.Exclude {
		b = codec.AppendBytes(b, name)
	}
	return b
}

func decodeState(b []byte) (s State, err error) {
	d := newDecoder(b)
	excludes := d.Version(versionExcluding) == versionExcluding

	s.revision = d.Uvarint()
	s.Every = readDuration(d)
	s.MaxHold = readDuration(d)
	s.Writer = storage.NodeID(d.Uvarint())
	s.Claim = d.Uvarint()
	s.Verified = readInt(d)
	s.Released = d.Bool()

	s.History = d.String(maxText)
	s.Parent = d.String(maxText)
	s.Epoch = d.Uvarint()
	s.Number = d.Uvarint()
	d.Fill(s.Last[:])
	for range d.CountMax(MaxPending, len(ID{})) {
		var id ID
		d.Fill(id[:])
		s.Pending = append(s.Pending, id)
	}

	s.BaseTime = readInt(d)
	s.BaseBytes = readInt(d)
	s.NewBytes = readInt(d)

	s.Lost = d.Uvarint()
	s.Breaks = d.Uvarint()
	s.BreakTime = readInt(d)
	s.Break = d.String(maxText)
	s.Failure = d.String(maxText)
	s.Upkeep = d.String(maxText)
	s.Paused = readDuration(d)
	if excludes {
		for range d.CountMax(MaxExclude, 1) {
			s.Exclude = append(s.Exclude, d.String(maxText))
		}
	}

	if err := d.End(); err != nil {
		return State{}, err
	}
	return s, nil
}

// A request is a decoded request. Its op determines which field is used.
type request struct {
	op         byte
	offsets    Offsets
	partitions []ext.Partition
	ticket     Ticket
	save       Save
	archived   uint64 // the ID of a freeze
}

func newRequest(op byte) []byte { return []byte{version, op} }

// maxPartitions bounds the partitions of a request, which include those of system topics.
const maxPartitions = 2 * metastore.MaxClusterPartitions

func decodeRequest(b []byte) (r request, err error) {
	d := newDecoder(b)
	d.Version(version)

	switch r.op = d.Byte(); r.op {
	case opAdvance:
		r.offsets = Offsets{}
		for range d.CountMax(maxPartitions, 18) {
			p := readPartition(d)
			r.offsets[p] = storage.Offset(readInt(d))
		}
	case opSurvey:
		for range d.CountMax(maxPartitions, 17) {
			r.partitions = append(r.partitions, readPartition(d))
		}
	case opFlush, opStage:
	case opFreeze:
		r.archived = d.Uvarint()
	case opPing, opAwait:
		r.ticket = readTicket(d)
	case opSave:
		d.Fill(r.save.Topic[:])
		r.save.Deletes = d.Bool()
	default:
		d.Failf("operation %d", r.op)
	}
	return r, d.End()
}

// Encode returns a request of Method.
func (s Save) Encode() []byte {
	return codec.AppendBool(append(newRequest(opSave), s.Topic[:]...), s.Deletes)
}

// DecodeSave reports whether a request of Method is a Save.
func DecodeSave(b []byte) (Save, bool) {
	if !bytes.HasPrefix(b, newRequest(opSave)) {
		return Save{}, false
	}
	r, err := decodeRequest(b)
	return r.save, err == nil
}

// decodeStage takes a member that responds with anything unknown for one that stays.
func decodeStage(b []byte) stage {
	if len(b) != 1 || !stage(b[0]).runs() {
		return staying
	}
	return stage(b[0])
}

func encodeFreeze(archived uint64) []byte {
	return codec.AppendUvarints(newRequest(opFreeze), archived)
}

func (s freezeState) encode() []byte {
	return codec.AppendBool(codec.AppendUvarints(nil, s.id), s.archived)
}

func decodeFreezeState(b []byte) (s freezeState, err error) {
	d := newDecoder(b)
	s.id = d.Uvarint()
	s.archived = d.Bool()
	return s, d.End()
}

func appendPartition(b []byte, p ext.Partition) []byte {
	return codec.AppendUvarints(append(b, p.Incarnation[:]...), p.Index)
}

func readPartition(d *codec.Decoder) (p ext.Partition) {
	d.Fill(p.Incarnation[:])
	p.Index = d.Uvarint32()
	return p
}

func appendPartitions(b []byte, all []ext.Partition) []byte {
	b = codec.AppendUvarints(b, len(all))
	for _, p := range all {
		b = appendPartition(b, p)
	}
	return b
}

func (o Offsets) append(b []byte) []byte {
	b = codec.AppendUvarints(b, len(o))
	for p, offset := range o {
		b = codec.AppendUvarints(appendPartition(b, p), offset)
	}
	return b
}

func (t Ticket) append(b []byte) []byte {
	return codec.AppendBool(codec.AppendUvarints(b, t.Claim, t.Round), t.Done)
}

func readTicket(d *codec.Decoder) Ticket { return Ticket{d.Uvarint(), d.Uvarint(), d.Bool()} }

func appendViews(b []byte, views []view) []byte {
	b = codec.AppendUvarints(b, len(views))
	for _, v := range views {
		b = codec.AppendUvarints(codec.AppendUvarints(b, uint64(v.replica), uint64(v.Term), uint64(v.Index), uint64(len(v.voters))), v.voters...)
	}
	return b
}

func decodeViews(b []byte) (views []view, err error) {
	d := newDecoder(b)
	for range d.CountMax(maxPartitions, 4) {
		v := view{replica: storage.ReplicaID(d.Uvarint()), Entry: Entry{storage.Term(d.Uvarint()), storage.Index(d.Uvarint())}}
		for range d.Count(1) {
			v.voters = append(v.voters, storage.ReplicaID(d.Uvarint()))
		}
		views = append(views, v)
	}
	return views, d.End()
}
