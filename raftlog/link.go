package raftlog

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/codec"
)

// link tracks whether this host and one other can hear each other. It does no I/O.
//
// Each side picks a session id and echoes the other's. The link is up while the remote echoes
// the local id. Within a session, sleep and wake records arrive once and in order. Nothing is
// retransmitted: a gap ends the session, as does silence or a restart. The side that notices
// picks a new id, which ends the session on the other side too.
type link struct {
	node          NodeID
	newID         func() uint64 // never returns 0 or an earlier id
	local, remote uint64        // session ids; remote is 0 while the node is silent
	process       uint64        // of the remote
	heard         int           // tick of the last valid ping
	busy, low     bool          // its loop is late, its disk is below the reserve; as of that ping
	room          atomic.Int64  // if low: the bytes of entries that it may be sent until the next ping
	timeout       time.Duration // election timeout of the remote; 0 if unknown
	session       *session      // nil while the link is down
	sleepers      int           // sleeping replicas that depend on this link
}

// session is one period in which a link is up.
type session struct {
	heard          atomic.Int64 // link.heard, for Group.Status
	sent, received uint64       // numbers of sleep and wake records
	unsent         []sleepRecord
}

// linkEvents is a set of changes to a link.
type linkEvents uint8

const (
	linkReset linkEvents = 1 << iota // the session ended, but the node seems healthy
	linkLost                         // the node is silent, has restarted, or does not hear this one
	linkUp                           // a session began
)

func (k *link) up() bool { return k != nil && k.session != nil }

// limited reports whether the node is reachable and accepts only k.room bytes of entries.
func (k *link) limited() bool { return k != nil && k.remote != 0 && k.low }

// take subtracts size bytes from k.room if it has them, or lacks at most overdraft, and reports whether it
// did. The raft loops call it concurrently.
func (k *link) take(size, overdraft int64) bool {
	if k.room.Add(-size) >= -overdraft {
		return true
	}
	k.room.Add(size)
	return false
}

func (k *link) endSession() {
	k.session = nil
	k.local = k.newID()
}

// receive handles a ping at tick now and returns the records to act on.
func (k *link) receive(p ping, now int) (events linkEvents, records []sleepRecord) {
	if k.up() && p.session != k.remote {
		switch {
		case p.echo != 0 && p.echo != k.local:
			return 0, nil // from an earlier session
		case p.echo == 0 || p.process != k.process:
			events = linkLost
		default:
			events = linkReset
		}
		k.endSession()
	}
	if k.up() && p.echo != k.local {
		return 0, nil // sent before this session began
	}

	k.remote = p.session
	k.process = p.process
	k.heard = now
	k.busy = p.busy
	k.low = p.full || p.room > 0
	k.timeout = p.timeout
	k.room.Store(p.room)
	if p.echo != k.local {
		return events, nil
	}

	if !k.up() {
		k.session = new(session)
		events = linkUp
	}
	s := k.session
	s.heard.Store(int64(now))

	switch {
	case p.sequence > s.received:
		// A ping with records was lost, and records are not retransmitted.
		k.endSession()
		return linkReset, nil
	case p.sequence < s.received:
		return events, nil // duplicate
	}
	s.received += uint64(len(p.records))
	return events, p.records
}

// expire takes the link down after timeout ticks of silence.
func (k *link) expire(now, timeout int) linkEvents {
	if now-k.heard < timeout {
		return 0
	}
	k.remote = 0
	if !k.up() {
		return 0
	}
	k.endSession()
	return linkLost
}

func (k *link) hasUnsent() bool { return k.up() && len(k.session.unsent) > 0 }

// nextPing returns a ping with up to limit unsent records, and counts them as sent.
func (k *link) nextPing(process uint64, limit int) ping {
	p := ping{receiver: k.node & pingReceiverMask, process: process, session: k.local, echo: k.remote}
	if s := k.session; s != nil {
		n := min(limit, len(s.unsent))
		p.sequence = s.sent
		p.records = s.unsent[:n:n]
		s.sent += uint64(n)
		s.unsent = s.unsent[n:]
		if len(s.unsent) == 0 {
			s.unsent = nil
		}
	}
	return p
}

// A ping is the frame that hosts exchange once Config.Sleep is enabled.
//
//	ping    version 1 (= 3) | flags v | process v | session v | echo v | sequence v | record ...
//	record  kind v | group v | from v | to v | period v | term v | index v
//	flags   bit 0 busy | bit 1 full | bits 2 to 7 number of significant bits of room |
//	        bits 8 to 39 election timeout in milliseconds |
//	        bits 40 to 63 low bits of the receiver's node id
//
// "1" is one byte and "v" an unsigned varint. Kind 1 is sleep and kind 2 is wake, which
// has term and index 0. Other flags and kinds are ignored.
const pingVersion = 3

const (
	pingFlagBusy = 1 << iota
	pingFlagFull

	pingRoomShift     = 2
	pingRoomMask      = 1<<6 - 1
	pingTimeoutShift  = 8
	pingReceiverShift = 40
	pingReceiverMask  = 1<<24 - 1
)

// ping shows that a host is alive and carries its sleep and wake records, which announce that an
// idle group stops or resumes heartbeats.
type ping struct {
	busy     bool          // the sender's loop is late
	full     bool          // the sender's disk has no space for appends
	room     int64         // bytes of entries that it has space for, rounded down to a power of two; 0 if full or unlimited
	timeout  time.Duration // the sender's election timeout, in whole milliseconds; 0 if unknown
	receiver NodeID        // masked with pingReceiverMask; 0 if unknown
	process  uint64        // random for each Host
	session  uint64        // the sender's session id for this link
	echo     uint64        // the receiver's session id, or 0 if the sender does not hear it
	sequence uint64        // number of records sent earlier in this session
	records  []sleepRecord
}

// isFor reports whether p may be meant for node. A node that replaced another at the
// same address also gets the pings for that one, which belong to a different link.
func (p ping) isFor(node NodeID) bool { return p.receiver == 0 || p.receiver == node&pingReceiverMask }

type sleepKind uint64

const (
	recordSleep sleepKind = 1 // the leader has stopped sending heartbeats
	recordWake  sleepKind = 2 // the sender is awake, or its replica is not open
)

type sleepRecord struct {
	kind     sleepKind
	group    GroupID
	from, to ReplicaID
	periodID uint64 // identifies one sleep, so that a late wake record cannot end a later one
	term     Term
	index    Index // the leader's last entry, which is committed
}

// maxSleepRecordBytes bounds the encoding of a record, and of a ping's header.
const maxSleepRecordBytes = 7 * binary.MaxVarintLen64

func isPing(frame []byte) bool { return len(frame) > 0 && frame[0] == pingVersion }

func (p ping) encode() []byte {
	flags := uint64(min(p.timeout.Milliseconds(), math.MaxUint32)) << pingTimeoutShift
	flags |= uint64(p.receiver) << pingReceiverShift
	flags |= uint64(bits.Len64(uint64(p.room))) << pingRoomShift
	if p.busy {
		flags |= pingFlagBusy
	}
	if p.full {
		flags |= pingFlagFull
	}

	b := append(make([]byte, 0, maxSleepRecordBytes), pingVersion)
	b = codec.AppendUvarints(b, flags, p.process, p.session, p.echo, p.sequence)
	for _, r := range p.records {
		b = codec.AppendUvarints(b, uint64(r.kind), uint64(r.group), uint64(r.from), uint64(r.to), r.periodID, uint64(r.term), uint64(r.index))
	}
	return b
}

func decodePing(frame []byte) (p ping, err error) {
	if !isPing(frame) {
		return ping{}, fmt.Errorf("%w: version", errFrame)
	}

	r := frameReader{rest: frame[1:]}
	var flags uint64
	if !r.uvarints(&flags, &p.process, &p.session, &p.echo, &p.sequence) || p.session == 0 {
		return ping{}, fmt.Errorf("%w: ping", errFrame)
	}

	p.busy = flags&pingFlagBusy != 0
	p.full = flags&pingFlagFull != 0
	if n := flags >> pingRoomShift & pingRoomMask; n > 0 {
		p.room = 1 << (n - 1)
	}
	p.timeout = time.Duration(uint32(flags>>pingTimeoutShift)) * time.Millisecond
	p.receiver = NodeID(flags >> pingReceiverShift)

	for r.more() {
		var kind, group, from, to, periodID, term, index uint64
		if !r.uvarints(&kind, &group, &from, &to, &periodID, &term, &index) {
			return ping{}, fmt.Errorf("%w: sleep record", errFrame)
		}
		p.records = append(p.records, sleepRecord{
			kind:     sleepKind(kind),
			group:    GroupID(group),
			from:     ReplicaID(from),
			to:       ReplicaID(to),
			periodID: periodID,
			term:     Term(term),
			index:    Index(index),
		})
	}
	return p, nil
}
