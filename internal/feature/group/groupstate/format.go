package groupstate

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/once"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Formats. A size in parentheses is in bytes, other numbers are uvarints, and names
// and [lists] begin with their length. See package ext for a position.
//
//	state      version(1) | revision | [group], by name
//	group      name | revision | [member] | [topic]
//	member     id | name | node | process | timeout in ns | [incarnation(16)]
//	topic      incarnation(16) | [index | owner | target | grant | position]
//
//	request    version(1) | op(1) | group name | body
//	  join       member | [topic]
//	  leave      id
//	  commit     id | [incarnation(16) | index | grant | position | release(1)]
//	  reset      revision | [topic]
//	  delete     revision
//	  resize     incarnation(16) | partitions
//	  heartbeat  id | revision
//	  hold       member
//	  overwrite  id or 0 | [topic]
//	  forget     revision | incarnation(16)
//	  summary    node | process
//	  store      id or 0 | [topic | metadata of each slot]
//	  restore    revision | [topic | metadata of each slot]
//	  erase      revision | [topic]
//	  publish    id or 0 | member | roster | [incarnation(16)]
//	  seek       revision | [topic]
//	  mark       id | one element of a commit | mark(1)
//
//	response   version(1) | has group(1) | group, if so | [fenced] | [name]
//
// From cluster version 9, a history may precede a state, and a ticket a request; see package once.
//
// From cluster version 12, a state continues for each slot that is busy or has crashes, and the response
// to a mark with the number of crashes, unless that is 0:
//
//	marked slot  its number among all slots of the state | crashes | busy(1)
//
// A state or response has version 2 if and only if one of its groups has Kafka membership (a
// roster) or commit metadata. An annex then follows each group:
//
//	annex      has roster(1) | roster, if so | for each topic: unlisted(1) | metadata of each slot
//	roster     protocol type | generation | protocol | stable(1) | [client]
//	client     id | instance | name | host | session timeout in ns | rebalance timeout in ns |
//	           [protocol | metadata] | assignment
const (
	version      = 1
	versionAnnex = 2
)

func versionOf(groups ...*Group) byte {
	if slices.ContainsFunc(groups, func(g *Group) bool { return g != nil && (g.Roster != nil || g.metadataSize() > 0) }) {
		return versionAnnex
	}
	return version
}

func checkVersion(d *codec.Decoder, v byte, groups ...*Group) {
	if want := versionOf(groups...); v != want {
		d.Failf("version %d, want %d", v, want)
	}
}

func appendUint[T ~uint32 | ~uint64](b []byte, v T) []byte { return binary.AppendUvarint(b, uint64(v)) }

func appendList[T any](b []byte, list []T, item func([]byte, T) []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, v := range list {
		b = item(b, v)
	}
	return b
}

func readList[T any](d *codec.Decoder, item func(*codec.Decoder) T) (list []T) {
	for n := d.Count(1); n > 0 && !d.Failed(); n-- {
		list = append(list, item(d))
	}
	return list
}

func appendIncarnation(b []byte, id storage.Incarnation) []byte { return append(b, id[:]...) }

func readIncarnation(d *codec.Decoder) (id storage.Incarnation) {
	d.Fill(id[:])
	return id
}

func readName(d *codec.Decoder) string { return d.String(MaxName) }

func readGroupName(d *codec.Decoder) string { return d.String(MaxGroupName) }

func readDuration(d *codec.Decoder) time.Duration { return time.Duration(d.UvarintMax(math.MaxInt64)) }

func readIndex(d *codec.Decoder) uint32 { return uint32(d.UvarintMax(metastore.MaxPartitions - 1)) }

func readID(d *codec.Decoder) MemberID {
	id := MemberID(d.Uvarint())
	if id == 0 {
		d.Failf("member 0")
	}
	return id
}

func appendMember(b []byte, m Member) []byte {
	b = codec.AppendBytes(appendUint(b, m.ID), m.Name)
	b = appendUint(appendUint(appendUint(b, m.Node), m.Process), uint64(m.Timeout))
	return appendList(b, m.Topics, appendIncarnation)
}

func readMember(d *codec.Decoder) Member {
	return Member{
		ID:      readID(d),
		Name:    readName(d),
		Node:    storage.NodeID(d.Uvarint()),
		Process: d.Uvarint(),
		Timeout: readDuration(d),
		Topics:  readList(d, readIncarnation),
	}
}

func appendSlot(b []byte, s Slot) []byte {
	b = appendUint(appendUint(appendUint(b, s.Index), s.Owner), s.Target)
	return ext.AppendPosition(appendUint(b, s.Grant), s.Position)
}

func readSlot(d *codec.Decoder) Slot {
	return Slot{readIndex(d), MemberID(d.Uvarint()), MemberID(d.Uvarint()), Revision(d.Uvarint()), ext.ReadPosition(d), "", 0, false}
}

func appendTopic(b []byte, t Topic) []byte {
	return appendList(appendIncarnation(b, t.Incarnation), t.Slots, appendSlot)
}

func readTopic(d *codec.Decoder) Topic {
	return Topic{Incarnation: readIncarnation(d), Slots: readList(d, readSlot)}
}

func appendMetadata(b []byte, t Topic) []byte {
	for i := range t.Slots {
		b = codec.AppendBytes(b, t.Slots[i].Metadata)
	}
	return b
}

func readMetadata(d *codec.Decoder, t Topic) Topic {
	for i := range t.Slots {
		t.Slots[i].Metadata = d.String(MaxMetadata)
	}
	return t
}

func appendAnnotated(b []byte, t Topic) []byte { return appendMetadata(appendTopic(b, t), t) }

func readAnnotated(d *codec.Decoder) Topic { return readMetadata(d, readTopic(d)) }

func appendProtocol(b []byte, p Protocol) []byte {
	return codec.AppendBytes(codec.AppendBytes(b, p.Name), p.Metadata)
}

func readProtocol(d *codec.Decoder) Protocol {
	return Protocol{d.String(MaxProtocol), bytes.Clone(d.Bytes(MaxRoster))}
}

func appendClient(b []byte, c Client) []byte {
	for _, s := range [...]string{c.ID, c.Instance, c.Name, c.Host} {
		b = codec.AppendBytes(b, s)
	}
	b = appendUint(appendUint(b, uint64(c.SessionTimeout)), uint64(c.RebalanceTimeout))
	return codec.AppendBytes(appendList(b, c.Protocols, appendProtocol), c.Assignment)
}

func readClient(d *codec.Decoder) Client {
	return Client{
		d.String(MaxRoster), d.String(MaxRoster), d.String(MaxRoster), d.String(MaxRoster),
		readDuration(d), readDuration(d), readList(d, readProtocol), bytes.Clone(d.Bytes(MaxRoster)),
	}
}

func appendRoster(b []byte, r *Roster) []byte {
	b = codec.AppendBytes(appendUint(codec.AppendBytes(b, r.ProtocolType), r.Generation), r.Protocol)
	return appendList(codec.AppendBool(b, r.Stable), r.Clients, appendClient)
}

func readRoster(d *codec.Decoder) *Roster {
	return &Roster{d.String(MaxProtocol), d.Uvarint32(), d.String(MaxProtocol), d.Bool(), readList(d, readClient)}
}

func appendGroup(b []byte, g *Group, v byte) []byte {
	b = appendUint(codec.AppendBytes(b, g.Name), g.Revision)
	b = appendList(appendList(b, g.Members, appendMember), g.Topics, appendTopic)
	if v < versionAnnex {
		return b
	}
	b = codec.AppendBool(b, g.Roster != nil)
	if g.Roster != nil {
		b = appendRoster(b, g.Roster)
	}
	for _, t := range g.Topics {
		b = appendMetadata(codec.AppendBool(b, t.Unlisted), t)
	}
	return b
}

func readGroup(d *codec.Decoder, v byte) *Group {
	g := &Group{readGroupName(d), Revision(d.Uvarint()), readList(d, readMember), readList(d, readTopic), nil}
	if v < versionAnnex {
		return g
	}
	if d.Bool() {
		g.Roster = readRoster(d)
	}
	for i, t := range g.Topics {
		t.Unlisted = d.Bool()
		g.Topics[i] = readMetadata(d, t)
	}
	return g
}

func appendCommit(b []byte, c Commit) []byte {
	b = appendUint(appendIncarnation(b, c.Partition.Incarnation), c.Partition.Index)
	return codec.AppendBool(ext.AppendPosition(appendUint(b, c.Grant), c.Position), c.Release)
}

func readCommit(d *codec.Decoder) Commit {
	p := ext.Partition{Incarnation: readIncarnation(d), Index: readIndex(d)}
	return Commit{p, Revision(d.Uvarint()), ext.ReadPosition(d), d.Bool()}
}

// Append implements ext.Machine.
func (s *State) Append(b []byte) []byte {
	groups := slices.SortedFunc(s.Groups(), func(a, b *Group) int { return strings.Compare(a.Name, b.Name) })
	v := versionOf(groups...)
	b = appendUint(append(s.History.Append(b), v), s.revision)
	b = appendList(b, groups, func(b []byte, g *Group) []byte { return appendGroup(b, g, v) })
	return appendMarks(b, groups)
}

// Decode is the ext.Decoder of a *State.
func Decode(b []byte) (ext.Machine, error) {
	s := &State{groups: map[string]*Group{}}
	if len(b) == 0 {
		return s, nil
	}

	d := codec.NewDecoder(b, ErrMalformed)
	s.History = once.ReadHistory(&d)
	v := d.Version(versionAnnex)
	s.revision = Revision(d.Uvarint())
	groups := readList(&d, func(d *codec.Decoder) *Group { return readGroup(d, v) })
	checkVersion(&d, v, groups...)
	readMarks(&d, groups)

	for i, g := range groups {
		if i > 0 && groups[i-1].Name >= g.Name {
			d.Failf("group %q is out of order", g.Name)
		}
		s.groups[g.Name] = g
		s.size += g.size()
	}
	return s, d.End()
}

// Encode returns the encoding of r.
func (r Request) Encode() []byte {
	b := codec.AppendBytes(append(r.Ticket.Append(nil), version, byte(r.Op)), r.Group)

	switch r.Op {
	case OpJoin:
		b = appendList(appendMember(b, r.Member), r.Topics, appendTopic)
	case OpLeave:
		b = appendUint(b, r.ID)
	case OpCommit:
		b = appendList(appendUint(b, r.ID), r.Commits, appendCommit)
	case OpMark:
		b = append(appendCommit(appendUint(b, r.ID), r.Commits[0]), byte(r.Mark))
	case OpStore:
		b = appendList(appendUint(b, r.ID), r.Topics, appendAnnotated)
	case OpRestore:
		b = appendList(appendUint(b, r.Revision), r.Topics, appendAnnotated)
	case OpPublish:
		b = appendUint(b, r.ID)
		b = appendMember(b, r.Member)
		b = appendRoster(b, r.Roster)
		b = appendList(b, r.Unlisted, appendIncarnation)
	case OpReset, OpErase, OpSeek:
		b = appendList(appendUint(b, r.Revision), r.Topics, appendTopic)
	case OpDelete:
		b = appendUint(b, r.Revision)
	case OpResize:
		b = appendUint(appendIncarnation(b, r.Topic), r.Partitions)
	case OpHeartbeat:
		b = appendUint(appendUint(b, r.ID), r.Revision)
	case OpHold:
		b = appendMember(b, r.Member)
	case OpForget:
		b = appendIncarnation(appendUint(b, r.Revision), r.Topic)
	case OpSummary:
		b = appendUint(appendUint(b, r.Member.Node), r.Member.Process)
	case OpOverwrite:
		b = appendList(appendUint(b, r.ID), r.Topics, appendTopic)
	}
	return b
}

// DecodeRequest reverses Request.Encode.
func DecodeRequest(b []byte) (Request, error) {
	d := codec.NewDecoder(b, ErrMalformed)
	ticket := once.ReadTicket(&d)
	d.Version(version)
	r := Request{Op: Op(d.Byte()), Group: readGroupName(&d), Ticket: ticket}
	if ticket != (once.Ticket{}) && !r.Op.IsConditional() {
		d.Failf("operation %d with a ticket", r.Op)
	}

	switch r.Op {
	case OpJoin:
		r.Member = readMember(&d)
		r.Topics = readList(&d, readTopic)
	case OpLeave:
		r.ID = readID(&d)
	case OpCommit:
		r.ID = readID(&d)
		r.Commits = readList(&d, readCommit)
	case OpMark:
		r.ID = readID(&d)
		r.Commits = []Commit{readCommit(&d)}
		r.Mark = Mark(d.Byte())
		if r.Mark < MarkBegin || r.Mark > MarkSuspect || r.Commits[0].Release {
			d.Failf("invalid mark %d", r.Mark)
		}
	case OpStore:
		r.ID = MemberID(d.Uvarint())
		r.Topics = readList(&d, readAnnotated)
	case OpRestore:
		r.Revision = Revision(d.Uvarint())
		r.Topics = readList(&d, readAnnotated)
	case OpPublish:
		r.ID = MemberID(d.Uvarint())
		r.Member = readMember(&d)
		r.Roster = readRoster(&d)
		r.Unlisted = readList(&d, readIncarnation)
	case OpReset, OpErase, OpSeek:
		r.Revision = Revision(d.Uvarint())
		r.Topics = readList(&d, readTopic)
	case OpDelete:
		r.Revision = Revision(d.Uvarint())
	case OpResize:
		r.Topic = readIncarnation(&d)
		r.Partitions = uint32(d.UvarintMax(metastore.MaxPartitions))
	case OpHeartbeat:
		r.ID = readID(&d)
		r.Revision = Revision(d.Uvarint())
	case OpHold:
		r.Member = readMember(&d)
	case OpOverwrite:
		r.ID = MemberID(d.Uvarint())
		r.Topics = readList(&d, readTopic)
	case OpForget:
		r.Revision = Revision(d.Uvarint())
		r.Topic = readIncarnation(&d)
	case OpSummary:
		r.Member.Node = storage.NodeID(d.Uvarint())
		r.Member.Process = d.Uvarint()
	case OpDescribe, OpList, OpLoad:
	default:
		d.Failf("operation %d", r.Op)
	}

	if len(r.Topics) > r.Op.MaxTopics() {
		d.Failf("%d topics", len(r.Topics))
	}
	return r, d.End()
}

// Encode returns the encoding of r.
func (r Response) Encode() []byte {
	v := versionOf(r.Group)
	b := codec.AppendBool([]byte{v}, r.Group != nil)
	if r.Group != nil {
		b = appendGroup(b, r.Group, v)
	}
	b = appendList(appendList(b, r.Fenced, appendUint), r.Names, codec.AppendBytes)
	if r.Crashes > 0 {
		b = appendUint(b, r.Crashes)
	}
	return b
}

// DecodeResponse reverses Response.Encode.
func DecodeResponse(b []byte) (r Response, err error) {
	d := codec.NewDecoder(b, ErrMalformed)
	v := d.Version(versionAnnex)
	if d.Bool() {
		r.Group = readGroup(&d, v)
	}
	checkVersion(&d, v, r.Group)
	r.Fenced = readList(&d, (*codec.Decoder).Uvarint32)
	r.Names = readList(&d, readGroupName)
	if d.Len() > 0 {
		if r.Crashes = d.Uvarint32(); r.Crashes == 0 {
			d.Failf("0 crashes")
		}
	}
	return r, d.End()
}
