package metastore

import (
	"encoding/binary"
	"errors"
	"hash/fnv"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
)

// checkInvariants scans a whole state and returns an inconsistency, if it finds any. Tests call
// it after every step, and a received snapshot must pass it.
//
//  1. Every key belongs to a known table, and every value decodes.
//  2. Topics and names map one to one. No topic has a tombstone.
//  3. A topic has its configured number of partitions, with consecutive group
//     IDs. Each is on Replicas distinct members, or on more after a move, or on
//     fewer after a recovery. Group and replica IDs are unique. Version 4 can
//     resize topics, and requires neither replica counts (here and in 6) nor
//     consecutive groups.
//  4. Every ID in use is below its counter.
//  5. A member's load matches the partitions assigned to it.
//  6. The move counter equals the number of moves that are not stuck. A move
//     adds a replica on a member without one, and removes an existing replica.
//     A partition's initial configuration has Replicas entries.
//  7. Removed nodes and their nonces map one to one. No member has a removed
//     node ID, or a removed or rejected nonce.
//  8. Nonces are unique. If two members share a name, the newer one was admitted
//     as the replacement of an older holder of that name.
//  9. Only members have liveness and load records.
//  10. A retiring, retired or restoring topic has a deletion whose grace period
//     ends after it starts, and whose First is from the same epoch and not above
//     Number. An active topic has no pending deletion. No deletion is from a
//     future epoch.
//  11. The state contains nothing from a later cluster version.
func checkInvariants(v view) error {
	c := checker{
		tx:       newTx(v),
		loads:    map[raftlog.NodeID]load{},
		groups:   map[raftlog.GroupID]bool{},
		replicas: map[raftlog.ReplicaID]bool{},
		next:     map[counter]uint64{},
	}
	epoch := c.tx.cluster().Epoch
	for _, of := range []counter{counterNode, counterGroup, counterReplica} {
		c.next[of] = makeID(epoch, must(c.tx, []byte{tableCounter, byte(of)}, (*decoder).Uvarint))
	}

	catalog, err := loadCatalog(v)
	if err != nil {
		return err
	}

	for _, m := range catalog.members {
		c.id(counterNode, uint64(m.Node))
		c.replica(m.Replica)
	}
	for _, t := range catalog.topics {
		c.topic(t, catalog)
	}
	c.members(catalog)
	c.moves(catalog)
	err = c.keys(v, catalog)

	for _, m := range catalog.members {
		if got := c.tx.load(m.Node); got != c.loads[m.Node] {
			c.tx.fail(corrupt("stored load of %v is %v, but its assignments add up to %v", m.Node, got, c.loads[m.Node]))
		}
	}
	return errors.Join(err, c.tx.err)
}

// fingerprint returns a non-cryptographic hash of a state, for comparisons in tests.
func fingerprint(v view) uint64 {
	h := fnv.New64a()
	var n [8]byte
	length := func(b []byte) []byte { binary.BigEndian.PutUint64(n[:], uint64(len(b))); return n[:] }

	err := dump(v, func(key, value []byte) error {
		for _, b := range [][]byte{key, value} {
			_, _ = h.Write(length(b)) // never fails
			_, _ = h.Write(b)
		}
		return nil
	})
	if err != nil {
		return 0
	}
	return h.Sum64()
}

// checker holds the state of one checkInvariants call.
type checker struct {
	tx       *tx
	loads    map[raftlog.NodeID]load
	groups   map[raftlog.GroupID]bool
	replicas map[raftlog.ReplicaID]bool
	next     map[counter]uint64
}

// keys checks every key of v against its table. It returns only the error of the scan.
func (c *checker) keys(v view, catalog *catalog) error {
	names := 0
	err := dump(v, func(key, value []byte) error {
		switch key[0] {
		case tableName:
			names++
		case tableRequests:
			must(c.tx, key, (*decoder).history)
		case tableRecovery:
			if err := wantLength(key, 1+8); err != nil || binary.BigEndian.Uint64(key[1:]) > catalog.cluster.Epoch {
				c.tx.fail(corrupt("key %q: invalid recovery epoch", key))
			}
		case tableLiveness, tableLoad, tableRemoved, tableBanned:
			c.memberKey(key, catalog)
		}

		if !strings.Contains(tables, string(key[:1])) {
			c.tx.fail(corrupt("key %q belongs to no known table", key))
		}
		if catalog.cluster.Version < since.Membership && strings.Contains(tablesOfVersion2, string(key[:1])) {
			c.tx.fail(corrupt("key %q is not allowed at cluster version %d", key, catalog.cluster.Version))
		}
		return nil
	})

	if names != len(catalog.topics) {
		c.tx.fail(corrupt("%d names for %d topics", names, len(catalog.topics)))
	}
	return err
}

func (c *checker) topic(t *Topic, catalog *catalog) {
	if i, ok := c.tx.named(t.Name); !ok || i != t.Incarnation {
		c.tx.fail(corrupt("topic %q has incarnation %v, but its name maps to %v", t.Name, t.Incarnation, i))
	}
	if _, dead := c.tx.tombstone(t.Incarnation); dead {
		c.tx.fail(corrupt("topic %v exists and has a tombstone", t.Incarnation))
	}
	c.deletion(t, catalog)
	c.links(t, catalog)

	fixed := catalog.cluster.Version < since.Resizing
	if fixed && (t.MinReplicas != 0 || t.links.revision != 0 || t.Config.Compact || t.IsSystem()) {
		c.tx.fail(corrupt("topic %q is too new for a cluster of version %d", t.Name, catalog.cluster.Version))
	}

	for i, p := range t.Partitions {
		c.id(counterGroup, uint64(p.Group))
		if fixed && p.Group != t.Partitions[0].Group+raftlog.GroupID(i) {
			c.tx.fail(corrupt("%v is partition %d of a topic whose first group is %v", p.Group, i, t.Partitions[0].Group))
		}
		if c.groups[p.Group] || p.Group == raftlog.MetadataGroup {
			c.tx.fail(corrupt("%v is assigned twice", p.Group))
		}
		c.groups[p.Group] = true

		// Only a forced recovery can leave a partition without replicas, or below a fixed count.
		n := len(p.Replicas)
		maybeRecovered := catalog.cluster.Epoch > 0 && p.Generation > 0
		tooFew := n == 0 || (fixed && n < int(t.Config.Replicas))
		tooMany := fixed && p.Generation == 0 && n > int(t.Config.Replicas)
		if (tooFew && !maybeRecovered) || tooMany {
			c.tx.fail(corrupt("%v has %d replicas of %d", p.Group, len(p.Replicas), t.Config.Replicas))
		}
		if first := p.FirstReplicas(); len(first) == 0 || (fixed && len(first) != int(t.Config.Replicas)) {
			c.tx.fail(corrupt("%v began with %d replicas of %d", p.Group, len(first), t.Config.Replicas))
		}

		c.assignments(p, catalog)
		if p.Target != nil {
			c.target(p, catalog)
		}
	}
}

// assignments checks that p's replicas are on distinct members, and adds them to c.loads.
func (c *checker) assignments(p Partition, catalog *catalog) {
	nodes := map[raftlog.NodeID]bool{}
	for i, a := range p.Replicas {
		c.replica(a.Replica)
		if _, ok := catalog.member(a.Node); !ok || nodes[a.Node] {
			c.tx.fail(corrupt("%v is on %v, which is not a member or has two replicas of the partition", a.Replica, a.Node))
		}
		nodes[a.Node] = true

		l := c.loads[a.Node]
		l.Replicas++
		if i == 0 {
			l.Leads++
		}
		c.loads[a.Node] = l
	}
}

// deletion checks a topic's soft deletion.
func (c *checker) deletion(t *Topic, catalog *catalog) {
	d := t.Deletion
	if d.Number != 0 && catalog.cluster.Version < since.SoftDeletion {
		c.tx.fail(corrupt("topic %q has a deletion in a cluster of version %d", t.Name, catalog.cluster.Version))
	}
	if epoch, n := splitID(d.Number); d.Number != 0 && (n == 0 || epoch > catalog.cluster.Epoch) {
		c.tx.fail(corrupt("invalid deletion number %#x in topic %q", d.Number, t.Name))
	}

	switch t.State {
	case TopicRetiring, TopicRetired, TopicRestoring:
		if d.Number == 0 || d.Until <= d.At {
			c.tx.fail(corrupt("topic %q is %v with an invalid grace period from %d to %d", t.Name, t.State, d.At, d.Until))
		}
		last, n := splitID(d.Number)
		if epoch, first := splitID(d.First); epoch != last || first == 0 || first > n {
			c.tx.fail(corrupt("topic %q is %v with deletion number %#x but first number %#x", t.Name, t.State, d.Number, d.First))
		}
	case TopicActive:
		if d.First != 0 || d.At != 0 || d.Until != 0 {
			c.tx.fail(corrupt("topic %q is %v but has a grace period", t.Name, t.State))
		}
	}
}

// target checks a partition's move.
func (c *checker) target(p Partition, catalog *catalog) {
	if p.Target.Add == (Assignment{}) && catalog.cluster.Version >= since.Resizing {
		if len(p.Replicas) < 2 || p.position(p.Target.Remove) < 0 {
			c.tx.fail(corrupt("%v cannot be removed from %v", p.Target.Remove, p.Group))
		}
		return
	}

	if r := p.Target.Remove; r != 0 && p.position(r) < 0 {
		c.tx.fail(corrupt("move removes %v, which is not a replica of %v", r, p.Group))
	}
	if !p.Target.Adds() {
		c.tx.fail(corrupt("the move of %v adds no replica", p.Group))
	}

	holders := slices.Clone(p.Replicas)
	for _, add := range p.Target.Added() {
		c.replica(add.Replica)
		if slices.Contains(p.first, add.Replica) {
			c.tx.fail(corrupt("move target %v is in the initial configuration of %v", add.Replica, p.Group))
		}
		_, ok := catalog.member(add.Node)
		twice := slices.ContainsFunc(holders, func(a Assignment) bool { return a.Node == add.Node })
		if !ok || twice {
			c.tx.fail(corrupt("move target %v is on %v, which is not a member or already has a replica", add.Replica, add.Node))
		}
		holders = append(holders, add)

		l := c.loads[add.Node]
		l.Replicas++
		c.loads[add.Node] = l
	}
}

func (c *checker) moves(catalog *catalog) {
	var active uint64
	for _, m := range catalog.moves {
		if !m.Target.Stuck {
			active++
		}
	}
	if n := c.tx.moves(); n != active {
		c.tx.fail(corrupt("move counter is %d, but %d moves are in progress", n, active))
	}
}

func (c *checker) members(catalog *catalog) {
	nonces := map[raftlog.Nonce]bool{}
	names := map[string]bool{}
	for _, m := range catalog.members {
		if _, out := c.tx.banned(m.Nonce); out || nonces[m.Nonce] {
			c.tx.fail(corrupt("%v has a banned or duplicate nonce", m.Node))
		}
		if _, removed := c.tx.removed(m.Node); removed {
			c.tx.fail(corrupt("%v is a member and was removed", m.Node))
		}
		if (names[m.Name] && m.Liveness.Replaces == 0) || m.Liveness.Replaces >= m.Node {
			c.tx.fail(corrupt("%v has a duplicate name %q or an invalid predecessor %v", m.Node, m.Name, m.Liveness.Replaces))
		}
		nonces[m.Nonce] = true
		names[m.Name] = true
	}
}

// memberKey checks a record that is keyed by node ID or nonce.
func (c *checker) memberKey(key []byte, catalog *catalog) {
	length := 1 + 8
	if key[0] == tableBanned {
		length = 1 + len(raftlog.Nonce{})
	}
	if err := wantLength(key, length); err != nil {
		c.tx.fail(corrupt("key %q: %w", key, err))
		return
	}

	if key[0] == tableBanned {
		if node, _ := c.tx.banned(raftlog.Nonce(key[1:])); node != 0 {
			if r, ok := c.tx.removed(node); !ok || r.Nonce != raftlog.Nonce(key[1:]) {
				c.tx.fail(corrupt("banned nonce %x maps to %v, which was not removed", key[1:], node))
			}
		}
		return
	}

	node := raftlog.NodeID(binary.BigEndian.Uint64(key[1:]))
	_, member := catalog.member(node)
	if key[0] != tableRemoved {
		if !member {
			c.tx.fail(corrupt("key %q belongs to no member", key))
		}
		return
	}

	c.id(counterNode, uint64(node))
	if r, ok := c.tx.removed(node); ok {
		if of, _ := c.tx.banned(r.Nonce); of != node {
			c.tx.fail(corrupt("%v was removed, but its nonce maps to %v", node, of))
		}
	}
}

func (c *checker) replica(r raftlog.ReplicaID) {
	c.id(counterReplica, uint64(r))
	if c.replicas[r] {
		c.tx.fail(corrupt("%v is assigned twice", r))
	}
	c.replicas[r] = true
}

func (c *checker) id(of counter, id uint64) {
	if _, n := splitID(id); n == 0 || id >= c.next[of] {
		c.tx.fail(corrupt("ID %#x was not allocated by counter %q, which is at %#x", id, byte(of), c.next[of]))
	}
}
