package raftlog

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"
)

// A ping is the frame that hosts exchange once Config.Sleep is enabled.
//
//	ping    version 1 (= 3) | flags v | process v | session v | echo v | sequence v | record ...
//	record  kind v | group v | from v | to v | nap v | term v | index v
//	flags   bit 0 busy | bit 1 full | bits 8 to 39 election timeout in milliseconds
//
// "1" is one byte and "v" an unsigned varint. Kind 1 is sleep and kind 2 is wake, which
// has term and index 0. Other flags and kinds are ignored; release 0.2.0 knows only busy.
const pingVersion = 3

const (
	pingFlagBusy = 1 << iota
	pingFlagFull

	pingTimeoutShift = 8
)

// ping shows that a host is alive and carries its sleep and wake records.
type ping struct {
	busy     bool          // the sender's loop is late
	full     bool          // the sender's disk has no room for appends
	timeout  time.Duration // the sender's election timeout, in whole milliseconds; 0 if unknown
	process  uint64        // random for each Host
	session  uint64        // the sender's session id for this link
	echo     uint64        // the receiver's session id, or 0 if the sender does not hear it
	sequence uint64        // number of records sent earlier in this session
	records  []sleepRecord
}

type sleepKind uint64

const (
	recordSleep sleepKind = 1 // the leader has stopped sending heartbeats
	recordWake  sleepKind = 2 // the sender is awake, or its replica is not open
)

type sleepRecord struct {
	kind     sleepKind
	group    GroupID
	from, to ReplicaID
	nap      uint64 // see nap.id
	term     Term
	index    Index // the leader's last entry, which is committed
}

// maxSleepRecordBytes bounds the encoding of a record, and of a ping's header.
const maxSleepRecordBytes = 7 * binary.MaxVarintLen64

func isPing(frame []byte) bool { return len(frame) > 0 && frame[0] == pingVersion }

func appendUvarints(b []byte, values ...uint64) []byte {
	for _, v := range values {
		b = binary.AppendUvarint(b, v)
	}
	return b
}

func (p ping) encode() []byte {
	flags := uint64(min(p.timeout.Milliseconds(), math.MaxUint32)) << pingTimeoutShift
	if p.busy {
		flags |= pingFlagBusy
	}
	if p.full {
		flags |= pingFlagFull
	}
	b := append(make([]byte, 0, maxSleepRecordBytes), pingVersion)
	b = appendUvarints(b, flags, p.process, p.session, p.echo, p.sequence)
	for _, r := range p.records {
		b = appendUvarints(b, uint64(r.kind), uint64(r.group), uint64(r.from), uint64(r.to), r.nap, uint64(r.term), uint64(r.index))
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
	p.busy, p.full = flags&pingFlagBusy != 0, flags&pingFlagFull != 0
	p.timeout = time.Duration(uint32(flags>>pingTimeoutShift)) * time.Millisecond
	for r.more() {
		var kind, group, from, to, nap, term, index uint64
		if !r.uvarints(&kind, &group, &from, &to, &nap, &term, &index) {
			return ping{}, fmt.Errorf("%w: sleep record", errFrame)
		}
		p.records = append(p.records, sleepRecord{sleepKind(kind), GroupID(group), ReplicaID(from), ReplicaID(to), nap, Term(term), Index(index)})
	}
	return p, nil
}
