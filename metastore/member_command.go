package metastore

import (
	"fmt"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
)

// Admission is a request to add a node to the cluster.
type Admission struct {
	Name     string
	Nonce    raftlog.Nonce
	Addr     string
	Newest   CommandType // newest type that the node supports
	Observer bool
	// Replaces is the newest member with the same name, which the leader considers gone, or 0
	// if the name is free. Seen is that member's Liveness.Stamp at the time of the decision.
	Replaces raftlog.NodeID
	Seen     Stamp
	// Disposable sets Liveness.Disposable.
	Disposable bool
}

// admit adds a member. It does not change the raft configuration.
type admit struct {
	Admission
	Stamp Stamp
}

func (admit) kind() CommandType { return typeAdmit }

func (c admit) appendBody(b []byte) []byte {
	b = append(codec.AppendBytes(b, c.Name), c.Nonce[:]...)
	b = appendUint(codec.AppendBytes(b, c.Addr), uint64(c.Newest))
	b = appendUint(codec.AppendBool(b, c.Observer), uint64(c.Stamp))
	return appendUint(appendUint(b, uint64(c.Replaces)), uint64(c.Seen))
}

func (d *decoder) admit() (c admit) {
	c.Name = d.String(maxMemberName)
	c.Nonce = d.id16()
	c.Addr = d.String(maxAddr)
	c.Newest = d.commandType()
	c.Observer = d.Bool()
	c.Stamp = Stamp(d.Uvarint())
	c.Replaces = raftlog.NodeID(d.Uvarint())
	c.Seen = Stamp(d.Uvarint())
	return c
}

func (c admit) check() error {
	return checkMember(Member{Name: c.Name, Nonce: c.Nonce, Addr: c.Addr})
}

// apply allocates one node ID per nonce, however often it is proposed. A late duplicate finds
// the member or its tombstone and changes nothing.
func (c admit) apply(t *tx) (any, error) { return c.admitAs(t, NotImpaired) }

func (c admit) admitAs(t *tx, i Impairment) (any, error) {
	if out, ok := t.banned(c.Nonce); ok {
		return nil, t.banError(out)
	}
	members := t.members()
	for _, m := range members {
		if m.Nonce == c.Nonce {
			return admitted(c, m)
		}
	}

	if needs := max(t.format().Newest, NewestOf(t.cluster().Version)); c.Newest < needs {
		return nil, &OlderReleaseError{c.Newest, needs}
	}
	if nameClashes(members, c.Name) {
		return nil, named(ErrNameTaken, c.Name)
	}
	holder := newestOfName(members, c.Name)
	if holder.Node != c.Replaces && holder.Node != 0 {
		return nil, named(ErrNameTaken, c.Name)
	}

	// The member to replace has sent a heartbeat since the leader's decision, so it is alive.
	// The ban on the new node must be stored even though the command is refused.
	if holder.Node != 0 && holder.Liveness.Stamp != c.Seen {
		t.put(keyNonce(tableBanned, c.Nonce), encodeBanned(0))
		t.keep = true
		return nil, ErrNonceRefused
	}

	m := Member{
		Node:    raftlog.NodeID(t.next(counterNode)),
		Replica: raftlog.ReplicaID(t.next(counterReplica)),
		Name:    c.Name,
		Nonce:   c.Nonce,
		Addr:    c.Addr,
		Liveness: Liveness{
			Stamp:      c.Stamp,
			Newest:     c.Newest,
			Observer:   c.Observer,
			Replaces:   holder.Node,
			Impairment: i,
			Disposable: c.Disposable,
		},
	}

	t.put(keyNode(tableMember, m.Node), encodeMember(m))
	t.putLiveness(m)
	t.putLoad(m.Node, load{})
	t.changes = append(t.changes, change{members: true})
	return m, nil
}

// admitted handles a duplicate admission. It keeps the address, which may be newer than the one
// in c.
func admitted(c admit, m Member) (any, error) {
	if m.Name != c.Name {
		return nil, invalid("Admission.Name", c.Name, "%q, the name under which this node joined", m.Name)
	}
	return m, nil
}

// nameClashes reports whether a member's name differs from name only in case. Such names are
// easily confused by people and in hosts files.
func nameClashes(members []Member, name string) bool {
	for _, m := range members {
		if m.Name != name && foldName(m.Name) == foldName(name) {
			return true
		}
	}
	return false
}

// newestOfName returns the member with the given name and the highest node ID, or the zero
// Member.
func newestOfName(members []Member, name string) (newest Member) {
	for _, m := range members {
		if m.Name == name && m.Node > newest.Node {
			newest = m
		}
	}
	return newest
}

// Heartbeat reports that a member is alive.
type Heartbeat struct {
	Node   raftlog.NodeID
	Nonce  raftlog.Nonce
	Newest CommandType // newest type that the member supports
}

type stampedHeartbeat struct {
	Heartbeat
	Stamp Stamp
}

// heartbeats records the heartbeats that the leader received since its last such command. Its
// result has one error per heartbeat, nil for current members.
type heartbeats []stampedHeartbeat

func (heartbeats) kind() CommandType { return typeHeartbeats }

func (c heartbeats) appendBody(b []byte) []byte {
	b = appendUint(b, uint64(len(c)))
	for _, h := range c {
		b = append(appendUint(b, uint64(h.Node)), h.Nonce[:]...)
		b = appendUint(appendUint(b, uint64(h.Stamp)), uint64(h.Newest))
	}
	return b
}

func (d *decoder) heartbeats() (c heartbeats) {
	for range d.Count(minBeatBytes) {
		node := raftlog.NodeID(d.Uvarint())
		nonce := d.id16()
		stamp := Stamp(d.Uvarint())
		c = append(c, stampedHeartbeat{Heartbeat{node, nonce, d.commandType()}, stamp})
	}
	return c
}

func (c heartbeats) check() error { return checkBatch("Heartbeats", len(c)) }

func checkBatch(field string, n int) error {
	if n < 1 || n > maxBatch {
		return invalid(field, n, "1 to %d", maxBatch)
	}
	return nil
}

// apply increases a member's heartbeat timestamp with every heartbeat, even if a previous
// leader's clock was ahead, so that decisions based on an earlier heartbeat are detected as
// stale.
func (c heartbeats) apply(t *tx) (any, error) {
	results := make([]error, len(c))
	for i, h := range c {
		m, err := t.memberWithNonce(h.Node, h.Nonce)
		results[i] = err
		if err != nil {
			continue
		}

		t.changes = append(t.changes, change{members: true, quiet: !m.Liveness.Dead})
		m.Liveness.Stamp = max(h.Stamp, m.Liveness.Stamp+1)
		m.Liveness.Newest = h.Newest
		m.Liveness.Dead = false
		t.putLiveness(m)
	}
	return results, nil
}

// DeadMark reports that a member has missed heartbeats for too long. Judged is the timestamp of
// its last heartbeat as seen by the leader.
type DeadMark struct {
	Node   raftlog.NodeID
	Judged Stamp
}

// markDead marks members dead. Its result has one error per mark.
type markDead []DeadMark

func (markDead) kind() CommandType { return typeMarkDead }

func (c markDead) appendBody(b []byte) []byte {
	b = appendUint(b, uint64(len(c)))
	for _, m := range c {
		b = appendUint(appendUint(b, uint64(m.Node)), uint64(m.Judged))
	}
	return b
}

func (d *decoder) markDead() (c markDead) {
	for range d.Count(2) {
		c = append(c, DeadMark{raftlog.NodeID(d.Uvarint()), Stamp(d.Uvarint())})
	}
	return c
}

func (c markDead) check() error { return checkBatch("DeadMarks", len(c)) }

func (c markDead) apply(t *tx) (any, error) {
	results := make([]error, len(c))
	for i, mark := range c {
		m, ok := t.member(mark.Node)
		switch {
		case !ok:
			results[i] = t.noMember(mark.Node)
		case m.Liveness.Stamp != mark.Judged:
			results[i] = fmt.Errorf("%w: %s has sent a newer heartbeat", ErrStale, m.Name)
		case !m.Liveness.Dead:
			m.Liveness.Dead = true
			t.putLiveness(m)
			t.changes = append(t.changes, change{members: true})
		}
	}
	return results, nil
}

// setDeparture changes a member's Departure.
type setDeparture struct {
	Node      raftlog.NodeID
	Nonce     raftlog.Nonce
	Departure Departure
}

func (setDeparture) kind() CommandType { return typeSetDeparture }

func (c setDeparture) appendBody(b []byte) []byte {
	return append(append(appendUint(b, uint64(c.Node)), c.Nonce[:]...), byte(c.Departure))
}

func (c setDeparture) check() error {
	if c.Departure > Leaves {
		return invalid("Departure", uint8(c.Departure), "%d to %d", Stays, Leaves)
	}
	return nil
}

func (c setDeparture) apply(t *tx) (any, error) {
	m, err := t.memberWithNonce(c.Node, c.Nonce)
	if err != nil {
		return nil, err
	}

	requested := c.Departure
	if m.Liveness.Automatic && m.Liveness.Leaving() && requested == Drains {
		requested = Leaves // it is past draining, but the operator's request must still keep it out
	}
	next, err := m.Liveness.Departure.to(requested, t.cluster().Version >= since.ForcedDeparture)
	if err != nil {
		return nil, named(err, m.Name)
	}

	// Only an operator requests the other values, and thereby takes an automatic departure over.
	automatic := m.Liveness.Automatic && c.Departure == Leaves
	if next == m.Liveness.Departure && automatic == m.Liveness.Automatic {
		return nil, nil
	}

	m.Liveness.Departure = next
	m.Liveness.Automatic = automatic
	t.putLiveness(m)
	t.changes = append(t.changes, change{members: true, departure: true})
	return nil, nil
}

// to returns the decommission state that results from requesting next. A leaving member cannot
// return, but its departure can become forced if the cluster version supports that.
func (d Departure) to(next Departure, canForce bool) (Departure, error) {
	forced := canForce && (d.Forced() || next.Forced())
	switch {
	case d < Leaves && next < Leaves:
		return next, nil
	case d == Stays:
		return d, ErrNotDraining
	case forced && next >= DrainsForced:
		return LeavesForced, nil
	case next != Leaves:
		return d, ErrMemberLeaving
	}
	return Leaves, nil
}

// removeMember permanently removes a member.
type removeMember struct{ Node raftlog.NodeID }

func (removeMember) kind() CommandType            { return typeRemoveMember }
func (c removeMember) appendBody(b []byte) []byte { return appendUint(b, uint64(c.Node)) }
func (removeMember) check() error                 { return nil }

// apply checks the raft configuration as of the previous entry.
func (c removeMember) apply(t *tx) (any, error) {
	m, ok := t.member(c.Node)
	if !ok {
		if _, removed := t.removed(c.Node); removed {
			return nil, nil
		}
		return nil, ErrMemberNotFound
	}

	at, _ := t.applied()
	switch held := t.load(c.Node).Replicas; {
	case !m.Liveness.Leaving():
		return nil, named(ErrNotLeaving, m.Name)
	case held > 0:
		return nil, fmt.Errorf("%w: it has %d replicas assigned", named(ErrMemberInUse, m.Name), held)
	case inConf(at.Conf, m.Replica):
		return nil, fmt.Errorf("%w: it is still in the metadata group", named(ErrMemberInUse, m.Name))
	}

	for _, table := range []byte{tableMember, tableLiveness, tableLoad} {
		t.remove(keyNode(table, c.Node))
	}
	t.put(keyNode(tableRemoved, c.Node), removal{m.Nonce, m.Name, m.Liveness.Automatic}.encode())
	t.put(keyNonce(tableBanned, m.Nonce), encodeBanned(c.Node))
	t.changes = append(t.changes, change{members: true})
	return nil, nil
}

// inConf reports whether c includes r in any role.
func inConf(c raftlog.ConfState, r raftlog.ReplicaID) bool {
	for _, ids := range [][]raftlog.ReplicaID{c.Voters, c.Learners, c.VotersOutgoing, c.LearnersNext} {
		for _, id := range ids {
			if id == r {
				return true
			}
		}
	}
	return false
}

// member returns a member with its liveness.
func (t *tx) member(n raftlog.NodeID) (Member, bool) {
	m, ok := record(t, keyNode(tableMember, n), (*decoder).memberRecord)
	if ok {
		m.Liveness = t.liveness(n)
	}
	return m, ok
}

// members returns all members with their liveness, sorted by node ID.
func (t *tx) members() (all []Member) {
	if t.err != nil {
		return nil
	}

	err := t.scan([]byte{tableMember}, func(key, value []byte) error {
		d := newDecoder(value)
		all = append(all, d.memberRecord())
		if err := d.End(); err != nil {
			return corrupt("key %q: %w", key, err)
		}
		return nil
	})
	if err != nil {
		t.fail(err)
	}

	for i := range all {
		all[i].Liveness = t.liveness(all[i].Node)
	}
	return all
}

// memberWithNonce returns the member with the given node ID and nonce.
func (t *tx) memberWithNonce(n raftlog.NodeID, nonce raftlog.Nonce) (Member, error) {
	m, ok := t.member(n)
	switch {
	case !ok:
		return Member{}, t.noMember(n)
	case m.Nonce != nonce:
		return Member{}, ErrMemberNotFound
	}
	return m, nil
}

// noMember returns the error for a node ID that is not a member.
func (t *tx) noMember(n raftlog.NodeID) error {
	if r, ok := t.removed(n); ok {
		return &RemovedError{n, r.Name}
	}
	return ErrMemberNotFound
}

// banError returns the error for a banned nonce, given the node ID in its record.
func (t *tx) banError(out raftlog.NodeID) error {
	if out == 0 {
		return ErrNonceRefused
	}
	return &RemovedError{out, must(t, keyNode(tableRemoved, out), (*decoder).removal).Name}
}

// liveness returns the zero value for an initial member that has no record yet.
func (t *tx) liveness(n raftlog.NodeID) Liveness {
	l, _ := record(t, keyNode(tableLiveness, n), (*decoder).liveness)
	return l
}

func (t *tx) putLiveness(m Member) {
	t.put(keyNode(tableLiveness, m.Node), appendLiveness(nil, m.Liveness))
}

func (t *tx) removed(n raftlog.NodeID) (removal, bool) {
	return record(t, keyNode(tableRemoved, n), (*decoder).removal)
}

// banned reports whether a nonce may never join again, and returns its former node ID. The ID
// is 0 if it never was a member.
func (t *tx) banned(n raftlog.Nonce) (raftlog.NodeID, bool) {
	return record(t, keyNonce(tableBanned, n), (*decoder).banned)
}
