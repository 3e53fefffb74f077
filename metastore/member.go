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
	Replica raftlog.ReplicaID // its replica in the metadata group
	Addr    string
	// Liveness is the member's changing status. It is zero in a Genesis.
	Liveness Liveness
	// Zone is the failure domain of the node, or empty; see Store.SetZone.
	Zone string
}

// Stamp is a time in milliseconds since the Unix epoch, taken from the proposing leader's clock
// and so identical on all nodes. Zero means unset. Use stamps for ordering and not for
// durations, because clocks can jump.
type Stamp uint64

// Time converts s to a time.Time.
func (s Stamp) Time() time.Time { return time.UnixMilli(int64(s)) }

// Liveness is the replicated status of a member. The zero value describes an initial member
// before its first heartbeat.
type Liveness struct {
	// Stamp is the time of the last heartbeat, or of the admission. It increases with every
	// heartbeat. A sole member records a heartbeat only once an hour.
	Stamp Stamp
	// Newest is the newest command type that the member last announced, or 0 if it has
	// announced none.
	Newest CommandType
	// Dead is set when the member has missed heartbeats for too long, and cleared by its next
	// heartbeat. A dead member keeps its membership and replicas.
	Dead bool
	// Observer is set if the member never becomes a voter.
	Observer bool
	// Departure is the member's progress in leaving the cluster.
	Departure Departure
	// Replaces is the older member with the same name that this one was admitted to replace, or
	// 0. The older one stays a member until it is removed.
	Replaces raftlog.NodeID
	// Impairment is why it gets no new replicas, apart from Dead and Departure.
	Impairment Impairment
	// Disposable is set if the member's disk may vanish when its process stops. It is always false
	// on a client, and so is Automatic.
	Disposable bool
	// Automatic is set if no operator asked for the Departure: the member is disposable, and is
	// stopping or has long been dead.
	Automatic bool
}

// Draining reports whether the member is draining or leaving, and so gets no new replicas.
func (l Liveness) Draining() bool { return l.Departure != Stays }

// Leaving reports whether the departure is irreversible: Leaves or LeavesForced.
func (l Liveness) Leaving() bool { return l.Departure >= Leaves }

// Departure is a member's progress in leaving the cluster.
type Departure uint8

const (
	// Stays means that the member is not leaving.
	Stays Departure = 0
	// Drains means that the member's replicas are being moved away. It can be cancelled.
	Drains Departure = 1
	// DrainsForced is like Drains, but the operator has overridden the safety limits.
	DrainsForced Departure = 2
	// Leaves means that the member is about to be removed from the metadata group. It is
	// irreversible, because a proposed configuration change may commit at any time, and a
	// removed replica never rejoins under the same ID.
	Leaves Departure = 3
	// LeavesForced is like Leaves, but the operator has overridden the safety limits, before or
	// after the member was marked. Below cluster version 3, Leaves is used instead.
	LeavesForced Departure = 4
)

// Forced reports whether the operator has overridden the safety limits.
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

// Tombstone records a node incarnation that was removed or permanently rejected.
type Tombstone struct {
	Node    raftlog.NodeID // 0 if Refused
	Nonce   raftlog.Nonce
	Name    string // "" if Refused
	Refused bool   // the node was rejected and never became a member
	// Automatic is Liveness.Automatic as of the removal. Such a machine may join again as a new member.
	Automatic bool
}

// Size limits of member fields, in bytes.
const (
	maxMemberName = 255
	maxAddr       = 261
	minBeatBytes  = 1 + 16 + 1 + 1
)

// maxBatch is the maximum number of members in one command.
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
	flagDead       = 1
	flagObserver   = 2
	flagDisposable = 32
	flagAutomatic  = 64

	// The three bits in between hold the impairment.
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
	if l.Disposable {
		flags |= flagDisposable
	}
	if l.Automatic {
		flags |= flagAutomatic
	}

	b = append(b, recordVersion, flags, byte(l.Departure))
	return appendUint(appendUint(appendUint(b, uint64(l.Stamp)), uint64(l.Newest)), uint64(l.Replaces))
}

func (d *decoder) liveness() Liveness {
	d.Version(recordVersion)
	flags := d.Byte()
	impairment := Impairment((flags &^ (flagDisposable | flagAutomatic)) >> impairmentShift)
	if impairment > DiskFailing {
		d.Failf("liveness with flags %#x", flags)
	}

	return Liveness{
		Dead:       flags&flagDead != 0,
		Observer:   flags&flagObserver != 0,
		Departure:  d.departure(),
		Stamp:      Stamp(d.Uvarint()),
		Newest:     d.commandType(),
		Replaces:   raftlog.NodeID(d.Uvarint()),
		Impairment: impairment,
		Disposable: flags&flagDisposable != 0,
		Automatic:  flags&flagAutomatic != 0,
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
	Nonce     raftlog.Nonce
	Name      string
	Automatic bool
}

func (r removal) tombstone(node raftlog.NodeID) *Tombstone {
	return &Tombstone{Node: node, Nonce: r.Nonce, Name: r.Name, Automatic: r.Automatic}
}

func (r removal) encode() []byte {
	version := byte(1)
	if r.Automatic {
		version = 2
	}
	return codec.AppendBytes(append([]byte{version}, r.Nonce[:]...), r.Name)
}

func (d *decoder) removal() removal {
	version := d.Version(removalVersion)
	return removal{d.id16(), d.String(maxMemberName), version == 2}
}

// encodeBanned encodes the record of a nonce that may never join again.
func encodeBanned(node raftlog.NodeID) []byte { return appendUint([]byte{recordVersion}, uint64(node)) }

func (d *decoder) banned() raftlog.NodeID {
	d.Version(recordVersion)
	return raftlog.NodeID(d.Uvarint())
}

func keyNonce(table byte, n raftlog.Nonce) []byte { return append([]byte{table}, n[:]...) }
