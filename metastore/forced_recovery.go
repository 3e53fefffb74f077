package metastore

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
)

// recovery is the command of a forced recovery, which starts a new recovery epoch. It is the
// last entry appended offline to the surviving metadata replica's log (raftlog.ForcedEntries).
// It is committed and applied like any other, before that replica can lead or serve reads.
//
//	IDs             of nodes, groups, replicas and producers now use the new epoch,
//	                so they cannot collide with IDs from the lost part of the log
//	producer names  are cleared; a named producer gets a new ID, so no epoch that
//	                the lost log may have granted is granted again
//	survivors       keep their node ID and nonce, and get a new metadata replica ID
//	other members   are marked dead and drained by force, then removed; their
//	                messages carry an older epoch and are ignored
//	partitions      that lost their majority keep one replica, or none if all were
//	                lost; their topics can still be deleted
//	soft deletions  in progress get a number of the new epoch, so their partitions
//	                are closed or reopened again (see renumberDeletions)
//	destruction     is held until EndHold, because the operator may still be able
//	                to read a lost node
type recovery struct {
	Epoch  uint64
	Plan   [16]byte
	Stamp  Stamp
	Left   []RecoveredMember // survivors, sorted by node ID
	Forced []ForcedGroup     // sorted by group ID
	Lost   []raftlog.GroupID // sorted
}

// RecoveredMember is a member that survives a forced recovery.
type RecoveredMember struct {
	Node    raftlog.NodeID
	Nonce   raftlog.Nonce
	Replica raftlog.ReplicaID // its metadata replica in the new epoch
}

// ForcedGroup is a partition's raft group that a forced recovery reduces to one replica.
type ForcedGroup struct {
	Group   raftlog.GroupID
	Replica raftlog.ReplicaID
}

// Recovery describes a past forced recovery.
type Recovery struct {
	Epoch uint64   // the recovery epoch that it started
	Plan  [16]byte // ID of the recovery plan
	Stamp Stamp    // when it was planned
	// DestructionHeld is set while quarantined and detached data must be kept for the operator
	// to inspect. See [Store.EndHold].
	DestructionHeld bool
	LeftBehind      []raftlog.NodeID  // members that did not survive
	Forced          []ForcedGroup     // partitions reduced to one replica
	Lost            []raftlog.GroupID // partitions that lost all replicas
}

// RecoverySpec describes the metadata changes of a forced recovery. Left lists the surviving
// members; the other fields are as in [Recovery].
type RecoverySpec struct {
	Epoch  uint64
	Plan   [16]byte
	Stamp  Stamp
	Left   []RecoveredMember
	Forced []ForcedGroup
	Lost   []raftlog.GroupID
}

// EncodeRecovery returns the log entry data for a forced recovery, or an *InvalidError.
func EncodeRecovery(r RecoverySpec) ([]byte, error) {
	c := recovery(r)
	if err := c.check(); err != nil {
		return nil, err
	}
	return encodeCommand(c), nil
}

// RecoveryID returns the nth metadata replica ID of a new recovery epoch. n starts at 1.
func RecoveryID(epoch, n uint64) uint64 { return makeID(epoch, n) }

func (recovery) kind() CommandType { return typeRecover }

func (c recovery) appendBody(b []byte) []byte {
	b = append(appendUint(b, c.Epoch), c.Plan[:]...)
	b = appendUint(appendUint(b, uint64(c.Stamp)), uint64(len(c.Left)))
	for _, m := range c.Left {
		b = append(appendUint(b, uint64(m.Node)), m.Nonce[:]...)
		b = appendUint(b, uint64(m.Replica))
	}
	return appendGroups(b, c.Forced, c.Lost)
}

func (d *decoder) recovery() (c recovery) {
	c.Epoch = d.UvarintMax(maxEpoch)
	c.Plan = d.id16()
	c.Stamp = Stamp(d.Uvarint())
	for range d.Count(1 + 16 + 1) {
		c.Left = append(c.Left, RecoveredMember{raftlog.NodeID(d.Uvarint()), d.id16(), raftlog.ReplicaID(d.Uvarint())})
	}
	c.Forced, c.Lost = d.groups()
	return c
}

func appendGroups(b []byte, forced []ForcedGroup, lost []raftlog.GroupID) []byte {
	b = appendUint(b, uint64(len(forced)))
	for _, f := range forced {
		b = appendUint(appendUint(b, uint64(f.Group)), uint64(f.Replica))
	}
	b = appendUint(b, uint64(len(lost)))
	for _, g := range lost {
		b = appendUint(b, uint64(g))
	}
	return b
}

func (d *decoder) groups() (forced []ForcedGroup, lost []raftlog.GroupID) {
	for range d.Count(2) {
		forced = append(forced, ForcedGroup{raftlog.GroupID(d.Uvarint()), raftlog.ReplicaID(d.Uvarint())})
	}
	for range d.Count(1) {
		lost = append(lost, raftlog.GroupID(d.Uvarint()))
	}
	return forced, lost
}

func (c recovery) check() error {
	if c.Epoch < 1 || c.Epoch > maxEpoch {
		return invalid("Recovery.Epoch", c.Epoch, "1 to %d", maxEpoch)
	}
	if len(c.Left) == 0 {
		return invalid("Recovery.Left", 0, "one member or more")
	}

	for i, m := range c.Left {
		epoch, n := splitID(uint64(m.Replica))
		twice := slices.ContainsFunc(c.Left[:i], func(o RecoveredMember) bool { return o.Replica == m.Replica })
		switch {
		case i > 0 && c.Left[i-1].Node >= m.Node:
			return invalid("Recovery.Left.Node", m.Node, "node IDs in ascending order")
		case n == 0 || epoch > c.Epoch || twice:
			return invalid("Recovery.Left.Replica", m.Replica, "a unique ID of an epoch up to %d", c.Epoch)
		}
	}

	if !slices.IsSortedFunc(c.Forced, func(a, b ForcedGroup) int { return cmp.Compare(a.Group, b.Group) }) || !slices.IsSorted(c.Lost) {
		return invalid("Recovery.Forced", len(c.Forced), "group IDs in ascending order")
	}
	return nil
}

// apply rejects duplicates and recoveries of an older epoch.
func (c recovery) apply(t *tx) (any, error) {
	k := t.cluster()
	if k.Epoch >= c.Epoch {
		return nil, fmt.Errorf("%w: the cluster is in recovery epoch %d and cannot start epoch %d", ErrStale, k.Epoch, c.Epoch)
	}

	k.Epoch = c.Epoch
	k.Version = max(k.Version, since.Recovery)
	t.put([]byte{tableCluster}, k.encode())

	record := Recovery{
		Epoch:           c.Epoch,
		Plan:            c.Plan,
		Stamp:           c.Stamp,
		DestructionHeld: true,
		Forced:          c.Forced,
		Lost:            c.Lost,
	}
	record.LeftBehind = c.recoverMembers(t)
	if err := errors.Join(c.recoverPartitions(t), c.renumberDeletions(t)); err != nil {
		t.fail(err)
		return nil, nil
	}

	// Clear the producer names, because the lost part of the log may have granted higher epochs.
	err := t.scan([]byte{tableProducer}, func(key, _ []byte) error {
		t.remove(slices.Clone(key))
		return nil
	})
	if err != nil {
		t.fail(err)
	}

	t.putRecovery(record)
	t.changes = append(t.changes, change{members: true, cluster: true})
	return nil, nil
}

// recoverMembers updates every member and returns those that did not survive.
func (c recovery) recoverMembers(t *tx) (behind []raftlog.NodeID) {
	next := must(t, []byte{tableCounter, byte(counterReplica)}, (*decoder).Uvarint)
	for _, m := range t.members() {
		i := slices.IndexFunc(c.Left, func(l RecoveredMember) bool { return l.Node == m.Node && l.Nonce == m.Nonce })
		if i < 0 {
			behind = append(behind, m.Node)
			m.Liveness.Dead = true
			m.Liveness.Automatic = false // a fenced node stays out
			if !m.Liveness.Leaving() {
				m.Liveness.Departure = DrainsForced
			}
			t.putLiveness(m)
			continue
		}

		if m.Replica != c.Left[i].Replica {
			m.Replica = c.Left[i].Replica
			t.put(keyNode(tableMember, m.Node), encodeMember(m))
		}
		// The recovery plan chose the new replica IDs, so the counter must skip them.
		if epoch, n := splitID(uint64(m.Replica)); epoch == c.Epoch {
			next = max(next, n+1)
		}
		m.Liveness.Dead = false
		t.putLiveness(m)
	}

	t.put([]byte{tableCounter, byte(counterReplica)}, appendUint(nil, next))
	return behind
}

// recoverPartitions reduces each partition that lost its majority to its surviving replica, if
// any.
func (c recovery) recoverPartitions(t *tx) error {
	survivor := make(map[raftlog.GroupID]raftlog.ReplicaID, len(c.Forced)+len(c.Lost))
	for _, g := range c.Lost {
		survivor[g] = 0
	}
	for _, f := range c.Forced {
		survivor[f.Group] = f.Replica
	}
	if len(survivor) == 0 {
		return nil
	}

	return t.scan([]byte{tablePartition}, func(key, value []byte) error {
		if err := wantLength(key, 1+16+4); err != nil {
			return corrupt("key %q: %w", key, err)
		}
		d := newDecoder(value)
		p := d.partition(binary.BigEndian.Uint32(key[17:]))
		if err := d.End(); err != nil {
			return corrupt("key %q: %w", key, err)
		}

		if r, ok := survivor[p.Group]; ok {
			t.keepOnly([16]byte(key[1:17]), p, r)
		}
		return nil
	})
}

// keepOnly removes all replicas of p except r. If r is 0, it removes all.
func (t *tx) keepOnly(i raftlog.Incarnation, p Partition, r raftlog.ReplicaID) {
	if p.Generation == 0 {
		p.first = p.FirstReplicas()
	}

	var left []Assignment
	for n, a := range p.Replicas {
		leads := 0
		if n == 0 {
			leads = 1
		}
		if a.Replica != r {
			t.addLoad(a.Node, -1, -leads)
			continue
		}
		left = []Assignment{a}
		t.addLoad(a.Node, 0, 1-leads)
	}

	for _, add := range p.Target.Added() {
		if add.Replica != r {
			t.addLoad(add.Node, -1, 0)
			continue
		}
		left = []Assignment{add}
		t.addLoad(add.Node, 0, 1)
	}
	if p.Target != nil {
		t.freeSlot(p.Target)
		p.Target = nil
	}

	p.Replicas = left
	p.Generation++
	t.putPartition(i, p)
}

func keyRecovery(epoch uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{tableRecovery}, epoch)
}

func (t *tx) putRecovery(r Recovery) { t.put(keyRecovery(r.Epoch), r.encode()) }

func (r Recovery) encode() []byte {
	b := append(codec.AppendBool([]byte{recordVersion}, r.DestructionHeld), r.Plan[:]...)
	b = appendUint(appendUint(b, uint64(r.Stamp)), uint64(len(r.LeftBehind)))
	for _, n := range r.LeftBehind {
		b = appendUint(b, uint64(n))
	}
	return appendGroups(b, r.Forced, r.Lost)
}

// recoveryRecord reads a recovery's value; its epoch is in the key.
func (d *decoder) recoveryRecord() (r Recovery) {
	d.Version(recordVersion)
	r.DestructionHeld = d.Bool()
	r.Plan = d.id16()
	r.Stamp = Stamp(d.Uvarint())
	for range d.Count(1) {
		r.LeftBehind = append(r.LeftBehind, raftlog.NodeID(d.Uvarint()))
	}
	r.Forced, r.Lost = d.groups()
	return r
}

// recoveries returns all recoveries, sorted by epoch.
func (t *tx) recoveries() (all []Recovery) {
	if t.err != nil {
		return nil
	}

	err := t.scan([]byte{tableRecovery}, func(key, value []byte) error {
		if err := wantLength(key, 1+8); err != nil {
			return corrupt("key %q: %w", key, err)
		}
		d := newDecoder(value)
		r := d.recoveryRecord()
		if err := d.End(); err != nil {
			return corrupt("key %q: %w", key, err)
		}
		r.Epoch = binary.BigEndian.Uint64(key[1:])
		all = append(all, r)
		return nil
	})
	if err != nil {
		t.fail(err)
	}
	return all
}

// endHold is the command that allows destroying data again after the forced recoveries up to
// Epoch, the latest that the operator has seen.
type endHold struct{ Epoch uint64 }

func (endHold) kind() CommandType            { return typeEndHold }
func (c endHold) appendBody(b []byte) []byte { return appendUint(b, c.Epoch) }

func (c endHold) check() error {
	if c.Epoch > maxEpoch {
		return invalid("Epoch", c.Epoch, "0 to %d", maxEpoch)
	}
	return nil
}

func (c endHold) apply(t *tx) (any, error) {
	if k := t.cluster(); c.Epoch > k.Epoch {
		return nil, invalid("Epoch", c.Epoch, "0 to %d, the recovery epoch of the cluster", k.Epoch)
	}

	for _, r := range t.recoveries() {
		if r.Epoch <= c.Epoch && r.DestructionHeld {
			r.DestructionHeld = false
			t.putRecovery(r)
			t.changes = append(t.changes, change{cluster: true})
		}
	}

	if c.Epoch == t.cluster().Epoch {
		return nil, t.replaceLostSystemPartitions()
	}
	return nil, nil
}

// EndHold allows destruction again after the forced recoveries up to epoch. Call it once the
// operator no longer needs the detached data. Ending the latest hold replaces lost partitions
// of system topics with empty ones. It may be repeated. It returns an *InvalidError for an
// epoch that the cluster has not reached.
func (s *Store) EndHold(ctx context.Context, epoch uint64) error {
	_, err := s.propose(ctx, endHold{epoch})
	return err
}

// Recoveries returns the cluster's forced recoveries, sorted by epoch. The result may be stale.
// The slices in it are shared and must not be modified.
func (s *Store) Recoveries() (all []Recovery) {
	s.machine.read(func(c *catalog) { all = slices.Clone(c.recoveries) })
	return all
}

// Epoch returns the cluster's recovery epoch. The result may be stale.
func (s *Store) Epoch() (epoch uint64) {
	s.machine.read(func(c *catalog) { epoch = c.cluster.Epoch })
	return epoch
}
