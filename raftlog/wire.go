package raftlog

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

// A frame carries raft messages of many groups from one node to another. The transport adds a
// checksum and identifies the nodes and the cluster. A frame of an unknown version is dropped.
//
//	frame    version 1 | message ...
//	message  type 1 | flags 1 | group v | from v | to v | term v
//	         [index v | log term v]     flag position
//	         [commit v]                 flag commit
//	         [reject hint v]            flag hint
//	         [length v | context ...]   flag context
//	         [count v | entry ...]      flag entries
//	entry    length<<2|kind v | term - term of the entry before v | data ...
//	         in MsgReadIndex and its response just one: length<<2 v | data ...
//
// "1" is one byte and "v" an unsigned varint. Types are raft's message types. Flag
// bit 0 is Reject. The first entry of a MsgApp has index + 1, and its term is
// relative to the log term. Terms never decrease in a log, so the differences are
// small and unsigned. Snapshots are not sent in frames. A MsgAppResp without Reject
// may have the hint 1, which receivers may ignore (see hintNoReader). They may also ignore
// the hint of a heartbeat or its response: bit 0 is hintBusy, and bit 1 hintSuspect.
//
// Notices are messages about replicas that nodes exchange outside raft. They have
// their own frame version, which builds without notices drop:
//
//	frame    version 2 | notice ...
//	notice   kind 1 | length v | group v | from v | to v | term v | start v | [sum v]
//
// The length covers the fields after it. Unknown kinds and extra fields are skipped.
//
//	1 behind    leader "from" of term has only entries after start, so "to" needs a snapshot
//	2 removed   "to", which sent a message to "from", was removed; term and start are 0
//	3 checksum  sum is the IEEE CRC-32 of the entry's data, seeded with its term
//	4 conflict  leader "from" does not have the entry
//	5 halted    "from" has halted because of the entry
//	6 probe     "from" tests whether a large frame arrives; padding follows
//	7 probed    "from" has received a probe of "to"
//	8 opened    "from" has opened, and knows no leader; term and start are 0
//	9 closing   the sending node is closing; all fields are 0
//
// In kinds 3 to 5, start is the index of a committed entry and term is 0 (see
// halt.go). Only kind 3 has sum. In kinds 6 and 7,
// term is 0, and start identifies a timed probe or is 0. Kinds 8 and 9 only shorten
// waits.
// Padding has kind 0, a length, and that many arbitrary bytes.
const (
	frameVersion  = 1
	noticeVersion = 2
)

const (
	flagReject = 1 << iota
	flagPosition
	flagCommit
	flagHint
	flagContext
	flagEntries

	flagsKnown = 1<<iota - 1
)

// Traffic classes. Frames of one class must not delay those of another.
const (
	// ClassControl is for votes, heartbeats and reads.
	ClassControl uint8 = 0
	// ClassAppend is for entries and their acknowledgements.
	ClassAppend uint8 = 1
	// ClassBulk is for bulk transfers to replicas that are catching up.
	ClassBulk uint8 = 2

	numClasses = 3
)

var errFrame = errors.New("raftlog: malformed frame")

// trafficClass returns the traffic class of a message type, and whether it may be sent.
func trafficClass(t pb.MessageType) (class uint8, ok bool) {
	switch t {
	case pb.MsgApp, pb.MsgAppResp:
		return ClassAppend, true
	case pb.MsgVote, pb.MsgVoteResp, pb.MsgPreVote, pb.MsgPreVoteResp,
		pb.MsgHeartbeat, pb.MsgHeartbeatResp,
		pb.MsgReadIndex, pb.MsgReadIndexResp,
		pb.MsgTransferLeader, pb.MsgTimeoutNow:
		return ClassControl, true
	}
	return 0, false
}

// hasReadContext reports whether the entries of a message type have only data. Raft stores the
// context of a read there.
func hasReadContext(t pb.MessageType) bool {
	return t == pb.MsgReadIndex || t == pb.MsgReadIndexResp
}

// appendMessage appends m to a frame that begins with frameVersion. On error it returns the
// frame unchanged.
func appendMessage(frame []byte, group GroupID, m *pb.Message) ([]byte, error) {
	t := m.GetType()
	if _, ok := trafficClass(t); !ok {
		return frame, fmt.Errorf("raftlog: message type %v cannot be sent", t)
	}

	b := append(frame, byte(t), messageFlags(m))
	b = binary.AppendUvarint(b, uint64(group))
	b = binary.AppendUvarint(b, m.GetFrom())
	b = binary.AppendUvarint(b, m.GetTo())
	b = binary.AppendUvarint(b, m.GetTerm())

	flags := b[len(frame)+1]
	if flags&flagPosition != 0 {
		b = binary.AppendUvarint(b, m.GetIndex())
		b = binary.AppendUvarint(b, m.GetLogTerm())
	}
	if flags&flagCommit != 0 {
		b = binary.AppendUvarint(b, m.GetCommit())
	}
	if flags&flagHint != 0 {
		b = binary.AppendUvarint(b, m.GetRejectHint())
	}
	if flags&flagContext != 0 {
		b = binary.AppendUvarint(b, uint64(len(m.GetContext())))
		b = append(b, m.GetContext()...)
	}

	if flags&flagEntries == 0 {
		return b, nil
	}
	b = binary.AppendUvarint(b, uint64(len(m.GetEntries())))
	if hasReadContext(t) {
		return appendReadContext(b, m.GetEntries()), nil
	}
	b, ok := appendEntries(b, m)
	if !ok {
		return frame, fmt.Errorf("raftlog: entries of %v do not follow (%d, term %d)", t, m.GetIndex(), m.GetLogTerm())
	}
	return b, nil
}

func messageFlags(m *pb.Message) byte {
	var flags byte
	if m.GetReject() {
		flags |= flagReject
	}
	if m.GetIndex() != 0 || m.GetLogTerm() != 0 {
		flags |= flagPosition
	}
	if m.GetCommit() != 0 {
		flags |= flagCommit
	}
	if m.GetRejectHint() != 0 {
		flags |= flagHint
	}
	if len(m.GetContext()) != 0 {
		flags |= flagContext
	}
	if len(m.GetEntries()) != 0 {
		flags |= flagEntries
	}
	return flags
}

func appendEntries(b []byte, m *pb.Message) (_ []byte, ok bool) {
	index := m.GetIndex()
	term := m.GetLogTerm()
	for _, e := range m.GetEntries() {
		index++
		if e.GetIndex() != index || e.GetTerm() < term {
			return nil, false
		}

		b = binary.AppendUvarint(b, uint64(len(e.GetData()))<<2|uint64(e.GetType())&3)
		b = binary.AppendUvarint(b, e.GetTerm()-term)
		b = append(b, e.GetData()...)
		term = e.GetTerm()
	}
	return b, true
}

func appendReadContext(b []byte, entries []*pb.Entry) []byte {
	for _, e := range entries {
		b = binary.AppendUvarint(b, uint64(len(e.GetData()))<<2)
		b = append(b, e.GetData()...)
	}
	return b
}

// wireMessage holds a message and the values that its fields point to, so that decoding needs
// only one allocation.
type wireMessage struct {
	pb.Message
	kind                                         pb.MessageType
	to, from, term, logTerm, index, commit, hint uint64
	rejected                                     bool
}

// wireEntry is like wireMessage, for an entry.
type wireEntry struct {
	pb.Entry
	kind        pb.EntryType
	term, index uint64
	alone       [1]*pb.Entry // backs the Entries of a message that has only this one
}

// frameReader reads the messages of a frame. Their data aliases the frame,
// unless that would keep more than twice its own size alive.
type frameReader struct {
	rest  []byte
	total int
}

// openFrame checks the version of a frame and returns a reader for it.
func openFrame(frame []byte) (frameReader, error) {
	if len(frame) == 0 || frame[0] != frameVersion {
		return frameReader{}, fmt.Errorf("%w: version", errFrame)
	}
	return frameReader{rest: frame[1:], total: len(frame)}, nil
}

// more reports whether messages are left.
func (r *frameReader) more() bool { return len(r.rest) > 0 }

// next returns the next message, its group, and the bytes of its entries.
func (r *frameReader) next() (GroupID, *pb.Message, int, error) {
	if len(r.rest) < 2 {
		return 0, nil, 0, fmt.Errorf("%w: short message", errFrame)
	}
	w := &wireMessage{kind: pb.MessageType(r.rest[0])}
	flags := r.rest[1]
	if _, ok := trafficClass(w.kind); !ok || flags&^flagsKnown != 0 {
		return 0, nil, 0, fmt.Errorf("%w: type %d, flags %#x", errFrame, r.rest[0], flags)
	}
	r.rest = r.rest[2:]

	var group uint64
	ok := r.uvarints(&group, &w.from, &w.to, &w.term)
	if ok && flags&flagPosition != 0 {
		ok = r.uvarints(&w.index, &w.logTerm)
	}
	if ok && flags&flagCommit != 0 {
		ok = r.uvarints(&w.commit)
	}
	if ok && flags&flagHint != 0 {
		ok = r.uvarints(&w.hint)
	}
	w.point(flags)

	if ok && flags&flagContext != 0 {
		var n uint64
		ok = r.uvarints(&n)
		var context []byte
		if ok {
			context, ok = r.bytes(n)
		}
		w.Context = append([]byte(nil), context...)
	}

	size := 0
	if ok && flags&flagEntries != 0 {
		size, ok = r.entries(w)
	}
	if !ok {
		return 0, nil, 0, fmt.Errorf("%w: %v", errFrame, w.kind)
	}
	return GroupID(group), &w.Message, size, nil
}

// point sets the message's pointer fields to the values in w. Optional fields that flags does
// not include stay nil.
func (w *wireMessage) point(flags byte) {
	w.Type = &w.kind
	w.To = &w.to
	w.From = &w.from
	w.Term = &w.term

	if flags&flagPosition != 0 {
		w.Index = &w.index
		w.LogTerm = &w.logTerm
	}
	if flags&flagCommit != 0 {
		w.Commit = &w.commit
	}
	if flags&flagHint != 0 {
		w.RejectHint = &w.hint
	}
	if flags&flagReject != 0 {
		w.rejected = true
		w.Reject = &w.rejected
	}
}

// slabEntries is how many entries are allocated at once. The count in a message is untrusted,
// so it must not size an allocation.
const slabEntries = 64

// entries reads the entries of w and returns how many bytes of data they have.
func (r *frameReader) entries(w *wireMessage) (int, bool) {
	var count uint64
	if !r.uvarints(&count) || count == 0 || math.MaxUint64-w.index < count {
		return 0, false
	}
	if hasReadContext(w.kind) {
		return r.readContext(w, count)
	}
	if count > uint64(len(r.rest))/2 { // an entry takes at least two bytes
		return 0, false
	}

	var slab []wireEntry
	size := 0
	term := w.logTerm
	for i := range count {
		if len(slab) == 0 {
			n := min(count-i, slabEntries)
			slab = make([]wireEntry, n)
			if count == 1 {
				w.Entries = slab[0].alone[:0]
			}
			w.Entries = slices.Grow(w.Entries, int(n))
		}
		e := &slab[0]
		slab = slab[1:]

		var head, termDelta uint64
		if !r.uvarints(&head, &termDelta) || head&3 > uint64(pb.EntryConfChangeV2) || math.MaxUint64-term < termDelta {
			return 0, false
		}
		data, ok := r.data(head >> 2)
		if !ok {
			return 0, false
		}

		term += termDelta
		size += len(data)
		e.kind = pb.EntryType(head & 3)
		e.term = term
		e.index = w.index + 1 + i
		e.Type = &e.kind
		e.Term = &e.term
		e.Index = &e.index
		e.Data = data
		w.Entries = append(w.Entries, &e.Entry)
	}

	r.unpin(w.Entries, size)
	return size, true
}

// readContext reads the single entry of a ReadIndex request or response.
func (r *frameReader) readContext(w *wireMessage, count uint64) (int, bool) {
	var head uint64
	if count != 1 || !r.uvarints(&head) || head&3 != 0 {
		return 0, false
	}

	data, ok := r.data(head >> 2)
	if !ok {
		return 0, false
	}
	w.Entries = []*pb.Entry{{Data: data}}
	r.unpin(w.Entries, len(data))
	return len(data), true
}

// data reads the data of an entry; nil if it has none.
func (r *frameReader) data(n uint64) ([]byte, bool) {
	if n == 0 {
		return nil, true
	}
	if n > MaxProposalBytes {
		return nil, false
	}
	return r.bytes(n)
}

// unpin copies the data of entries into a buffer of its own if it would keep a
// much larger frame alive.
func (r *frameReader) unpin(entries []*pb.Entry, size int) {
	if size == 0 || 2*size >= r.total {
		return
	}

	own := make([]byte, 0, size)
	for _, e := range entries {
		if e.Data != nil {
			from := len(own)
			own = append(own, e.Data...)
			e.Data = own[from:len(own):len(own)]
		}
	}
}

// uvarints reads one varint into each of into.
func (r *frameReader) uvarints(into ...*uint64) bool {
	for _, p := range into {
		v, n := binary.Uvarint(r.rest)
		if n <= 0 {
			return false
		}
		*p = v
		r.rest = r.rest[n:]
	}
	return true
}

func (r *frameReader) bytes(n uint64) ([]byte, bool) {
	if n > uint64(len(r.rest)) {
		return nil, false
	}
	b := r.rest[:n:n]
	r.rest = r.rest[n:]
	return b, true
}

// noticeKind is the type of a notice.
type noticeKind byte

const (
	noticePadding  noticeKind = 0
	noticeBehind   noticeKind = 1
	noticeRemoved  noticeKind = 2
	noticeChecksum noticeKind = 3
	noticeConflict noticeKind = 4
	noticeHalted   noticeKind = 5
	noticeProbe    noticeKind = 6
	noticeProbed   noticeKind = 7
	noticeOpened   noticeKind = 8
	noticeClosing  noticeKind = 9
)

// notice is a message about a replica that nodes exchange outside raft.
type notice struct {
	kind     noticeKind
	group    GroupID
	from, to ReplicaID
	term     Term
	start    Index
	sum      uint32
}

// isNotices reports whether frame holds notices.
func isNotices(frame []byte) bool { return len(frame) > 0 && frame[0] == noticeVersion }

// appendNotice appends n to a frame, which begins with noticeVersion.
func appendNotice(frame []byte, n notice) []byte {
	var body [6 * binary.MaxVarintLen64]byte
	b := body[:0]
	for _, v := range [...]uint64{uint64(n.group), uint64(n.from), uint64(n.to), uint64(n.term), uint64(n.start)} {
		b = binary.AppendUvarint(b, v)
	}
	if n.kind == noticeChecksum {
		b = binary.AppendUvarint(b, uint64(n.sum))
	}
	frame = binary.AppendUvarint(append(frame, byte(n.kind)), uint64(len(b)))
	return append(frame, b...)
}

// appendPadding appends size bytes of padding to a frame of notices. They are random, so that a
// transport cannot compress them.
func appendPadding(frame []byte, size int) []byte {
	frame = binary.AppendUvarint(append(frame, byte(noticePadding)), uint64(size))
	frame = append(frame, make([]byte, size)...)
	_, _ = rand.Read(frame[len(frame)-size:]) // never returns an error
	return frame
}

// readNotices decodes a frame of notices, skipping unknown kinds.
func readNotices(frame []byte) ([]notice, error) {
	if !isNotices(frame) {
		return nil, fmt.Errorf("%w: version", errFrame)
	}

	r := frameReader{rest: frame[1:]}
	var out []notice
	for r.more() {
		kind := noticeKind(r.rest[0])
		r.rest = r.rest[1:]

		var length uint64
		ok := r.uvarints(&length)
		var body []byte
		if ok {
			body, ok = r.bytes(length)
		}
		if !ok {
			return out, fmt.Errorf("%w: notice", errFrame)
		}

		if kind < noticeBehind || kind > noticeClosing {
			continue
		}

		var group, from, to, term, start, sum uint64
		fields := frameReader{rest: body}
		if !fields.uvarints(&group, &from, &to, &term, &start) || (kind == noticeChecksum && !fields.uvarints(&sum)) {
			return out, fmt.Errorf("%w: notice %d", errFrame, kind)
		}
		out = append(out, notice{
			kind:  kind,
			group: GroupID(group),
			from:  ReplicaID(from),
			to:    ReplicaID(to),
			term:  Term(term),
			start: Index(start),
			sum:   uint32(sum),
		})
	}
	return out, nil
}
