package txnstate

import (
	"bytes"
	"cmp"
	"errors"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/raftlog"
)

// Formats. A size in parentheses is in bytes, other numbers are uvarints, and names
// and [lists] begin with their length. Items run to the end, by rising target and mark.
// See package copystate for marks and items, and groupstate for ranges.
//
//	state     version(1) | channel | opened | last mark | discarded mark | [session] | items
//	session   id | nonce | sequence | group | name | fenced(1) | status(1) | mark
//	request   version(1) | op(1) | session | sequence | nonce | group | name | mark | ranges | items
//	response  version(1) | status(1) | session | mark
const version = 1

var errMalformed = raftlog.Refused(errors.New("malformed transaction data"))

// IsCommit reports whether an encoded request is an OpCommit.
func IsCommit(request []byte) bool { return len(request) > 1 && Op(request[1]) == OpCommit }

// AsCommit returns an encoded OpOffer as a new OpCommit.
func AsCommit(offer []byte) []byte {
	commit := bytes.Clone(offer)
	commit[1] = byte(OpCommit)
	return commit
}

func compareTargets(a, b ext.Partition) int {
	return cmp.Or(bytes.Compare(a.Incarnation[:], b.Incarnation[:]), cmp.Compare(a.Index, b.Index))
}

func readStatus(d *codec.Decoder, highest Status) Status {
	return Status(d.UvarintMax(uint64(highest)))
}

// Encode sorts r.Items and returns the encoding of r.
func (r Request) Encode() []byte {
	slices.SortFunc(r.Items, func(a, b copystate.Item) int { return compareTargets(a.To, b.To) })
	b := append(make([]byte, 0, 64*(1+len(r.Ranges))+Size(r.Items...)), version, byte(r.Op))
	b = codec.AppendUvarints(b, uint64(r.Session), r.Sequence, r.Nonce)
	b = codec.AppendBytes(codec.AppendBytes(b, r.Group), r.Name)
	b = groupstate.AppendRanges(r.Mark.Append(b), r.Ranges)
	for _, item := range r.Items {
		b = item.Append(b)
	}
	return b
}

// DecodeRequest reverses Request.Encode. The items borrow from b.
func DecodeRequest(b []byte) (Request, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	r := Request{
		Op:       Op(d.Byte()),
		Session:  SessionID(d.Uvarint()),
		Sequence: d.Uvarint(),
		Nonce:    d.Uvarint(),
		Group:    d.String(groupstate.MaxGroupName),
		Name:     d.String(groupstate.MaxName),
		Mark:     copystate.ReadMark(&d),
		Ranges:   groupstate.ReadRanges(&d),
	}

	if r.Op < OpOpen || r.Op > OpAwait {
		d.Failf("operation %d", r.Op)
	}
	for i := 0; d.Len() > 0 && !d.Failed(); i++ {
		if r.Items = append(r.Items, copystate.ReadItem(&d)); i > 0 && compareTargets(r.Items[i-1].To, r.Items[i].To) >= 0 {
			d.Failf("targets are out of order")
		}
	}
	return r, d.End()
}

// Encode returns the encoding of r.
func (r Response) Encode() []byte {
	return r.Mark.Append(codec.AppendUvarints([]byte{version, byte(r.Status)}, uint64(r.Session)))
}

// DecodeResponse reverses Response.Encode.
func DecodeResponse(b []byte) (Response, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	r := Response{readStatus(&d, Stalled), SessionID(d.Uvarint()), copystate.ReadMark(&d)}
	return r, d.End()
}

// Append implements ext.Machine.
func (s *State) Append(b []byte) []byte {
	b = codec.AppendUvarints(append(slices.Grow(b, s.size), version), s.channel, uint64(s.opened))
	b = codec.AppendUvarints(s.discarded.Append(s.last.Append(b)), uint64(len(s.sessions)))
	for _, o := range s.sessions {
		b = codec.AppendUvarints(b, uint64(o.id), o.nonce, o.sequence)
		b = codec.AppendBytes(codec.AppendBytes(b, o.group), o.name)
		b = o.used.Append(append(codec.AppendBool(b, o.fenced), byte(o.status)))
	}
	for _, to := range slices.SortedFunc(maps.Keys(s.queues), compareTargets) {
		for _, item := range s.queues[to].items {
			b = item.Append(b)
		}
	}
	return b
}

// Decode is the ext.Decoder of a *State.
func Decode(b []byte) (ext.Machine, error) {
	s := &State{queues: map[ext.Partition]*queue{}}
	if len(b) == 0 {
		return s, nil
	}

	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	s.channel = d.Uvarint()
	s.opened = SessionID(d.Uvarint())
	s.last = copystate.ReadMark(&d)
	s.discarded = copystate.ReadMark(&d)

	for i := range d.CountMax(maxSessions, 9) {
		o := session{
			id:       SessionID(d.UvarintMax(uint64(s.opened))),
			nonce:    d.Uvarint(),
			sequence: d.Uvarint(),
			group:    d.String(groupstate.MaxGroupName),
			name:     d.String(groupstate.MaxName),
			fenced:   d.Bool(),
			status:   readStatus(&d, Discarded),
			used:     copystate.ReadMark(&d),
		}
		s.sessions = append(s.sessions, o)
		if i > 0 && s.sessions[i-1].id >= o.id {
			d.Failf("sessions are out of order")
		}
	}

	for previous := (copystate.Item{}); d.Len() > 0 && !d.Failed(); {
		item := copystate.ReadItem(&d)
		if cmp.Or(compareTargets(previous.To, item.To), previous.Mark.Compare(item.Mark)) >= 0 {
			d.Failf("items are out of order")
		}
		s.push(item)
		previous = item
	}
	return s, d.End()
}
