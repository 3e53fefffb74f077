package metastore

import (
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// Member is a node of the cluster.
type Member struct {
	Node    raftlog.NodeID
	Name    string
	Nonce   raftlog.Nonce
	Replica raftlog.ReplicaID // of the metadata group
	Addr    string
	// Liveness is what changes while the member lives. A genesis has none of it.
	Liveness Liveness
	// Zone is the failure domain of the node, or empty; see Store.SetZone.
	Zone string
}

// Stamp is a moment, in milliseconds since 1970, by the clock of the leader that
// proposed it: the same value on all nodes. 0 is none. Stamps are compared, to
// tell that something came after something else; durations are not taken from
// them, as clocks jump.
type Stamp uint64

// Time returns the moment.
func (s Stamp) Time() time.Time { return time.UnixMilli(int64(s)) }

// Liveness is what the cluster knows of a member's life. The zero value is that
// of a member of the genesis that was not heard yet.
type Liveness struct {
	// Stamp of the last heartbeat, or of the admission. It rises with each.
	Stamp Stamp
	// Newest command that the member applies, as it announced last; 0: it did
	// not yet.
	Newest CommandType
	// Dead: it was silent for too long. It stays a member and keeps what it
	// holds; its next heartbeat ends it.
	Dead bool
	// Observer: it never asks for a vote.
	Observer bool
	// Departure is how far it is on its way out.
	Departure Departure
	// Replaces is the older life of the same name in whose place it was
	// admitted; 0: none. That one stays a member until it is removed.
	Replaces raftlog.NodeID
	// Impairment is why it gets no new replicas, apart from Dead and Departure.
	Impairment Impairment
}

// Draining reports whether the member is on its way out: it gets no replicas.
func (l Liveness) Draining() bool { return l.Departure != Stays }

// Leaving reports whether it goes for good, which cannot be taken back: Leaves or
// LeavesForced.
func (l Liveness) Leaving() bool { return l.Departure >= Leaves }

// Departure is how far a member is on its way out of the cluster.
type Departure uint8

const (
	// Stays: it is not leaving.
	Stays Departure = 0
	// Drains: what it holds is moved off; that can be taken back.
	Drains Departure = 1
	// DrainsForced: as Drains, and a person said that limits do not count.
	DrainsForced Departure = 2
	// Leaves: it is about to be taken out of the configuration of the metadata
	// group. It cannot be taken back: whether a change of the configuration that
	// was proposed comes about nobody knows, and a replica that is out of a
	// group never returns to it under its id.
	Leaves Departure = 3
	// LeavesForced: as Leaves, and a person said that limits do not count: before, or
	// since. In a cluster below version 3 there is none; a forced departure is Leaves.
	LeavesForced Departure = 4
)

// Forced reports whether a person said that limits do not count.
func (d Departure) Forced() bool { return d == DrainsForced || d == LeavesForced }

func (d Departure) String() string {
	switch d {
	case Stays:
		return "stays"
	case Drains:
		return "drains"
	case DrainsForced:
		return "drains, forced"
	case Leaves:
		return "leaves"
	case LeavesForced:
		return "leaves, forced"
	}
	return "invalid"
}

// Tombstone is what remains of a life that was removed, or never let in.
type Tombstone struct {
	Node    raftlog.NodeID // 0 if Refused
	Nonce   raftlog.Nonce
	Name    string // "" if Refused
	Refused bool   // it was never a member, and never will be
}

// Limits of what members say of themselves.
const (
	maxMemberName = 255
	maxAddr       = 261
	minBeatBytes  = 1 + 16 + 1 + 1
)

// maxBatch is how many members one command can speak of.
const maxBatch = 1000

const minMemberBytes = 1 + 1 + 16 + 1 + 1

func appendMember(b []byte, m Member) []byte {
	b = appendUint(appendUint(b, uint64(m.Node)), uint64(m.Replica))
	b = append(b, m.Nonce[:]...)
	return codec.AppendBytes(codec.AppendBytes(b, m.Name), m.Addr)
}

func (d *decoder) member() (m Member) {
	m.Node = raftlog.NodeID(d.Uvarint())
	m.Replica = raftlog.ReplicaID(d.Uvarint())
	m.Nonce = d.id16()
	m.Name = d.String(maxMemberName)
	m.Addr = d.String(maxAddr)
	return m
}

func encodeMember(m Member) []byte {
	if m.Zone == "" {
		return appendMember([]byte{1}, m)
	}
	return codec.AppendBytes(appendMember([]byte{2}, m), m.Zone)
}

func (d *decoder) memberRecord() Member {
	version := d.Version(memberVersion)
	m := d.member()
	if version == 2 {
		if m.Zone = d.String(maxZoneBytes); m.Zone == "" {
			d.Failf("a member of version 2 without a zone")
		}
	}
	return m
}

// Flags of a liveness record.
const (
	flagDead     = 1
	flagObserver = 2
	// The bits above hold the impairment.
	impairmentShift = 2
)

func appendLiveness(b []byte, l Liveness) []byte {
	flags := byte(l.Impairment) << impairmentShift
	if l.Dead {
		flags |= flagDead
	}
	if l.Observer {
		flags |= flagObserver
	}
	b = append(b, recordVersion, flags, byte(l.Departure))
	return appendUint(appendUint(appendUint(b, uint64(l.Stamp)), uint64(l.Newest)), uint64(l.Replaces))
}

func (d *decoder) liveness() Liveness {
	d.Version(recordVersion)
	flags := d.Byte()
	if Impairment(flags>>impairmentShift) > DiskFailing {
		d.Failf("liveness with flags %#x", flags)
	}
	return Liveness{
		Dead: flags&flagDead != 0, Observer: flags&flagObserver != 0, Departure: d.departure(),
		Stamp: Stamp(d.Uvarint()), Newest: d.commandType(), Replaces: raftlog.NodeID(d.Uvarint()),
		Impairment: Impairment(flags >> impairmentShift),
	}
}

func (d *decoder) departure() Departure {
	v := Departure(d.Byte())
	if v > LeavesForced {
		d.Failf("departure %d", v)
	}
	return v
}

func (d *decoder) commandType() CommandType { return CommandType(d.UvarintMax(1<<16 - 1)) }

// removal is the record of a node that was removed.
type removal struct {
	Nonce raftlog.Nonce
	Name  string
}

func (r removal) encode() []byte {
	return codec.AppendBytes(append([]byte{recordVersion}, r.Nonce[:]...), r.Name)
}

func (d *decoder) removal() removal {
	d.Version(recordVersion)
	return removal{d.id16(), d.String(maxMemberName)}
}

// encodeOut is the record of a nonce that may not come in any more.
func encodeOut(node raftlog.NodeID) []byte { return appendUint([]byte{recordVersion}, uint64(node)) }

func (d *decoder) out() raftlog.NodeID {
	d.Version(recordVersion)
	return raftlog.NodeID(d.Uvarint())
}

func keyNonce(table byte, n raftlog.Nonce) []byte { return append([]byte{table}, n[:]...) }
