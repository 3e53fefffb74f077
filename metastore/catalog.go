package metastore

import (
	"cmp"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/raftlog"
)

// catalog is the decoded, in-memory copy of the topics and members at one applied index. It
// serves reads. It omits tombstones, so its size depends only on the topics that exist.
//
// Its topics are immutable: a change replaces the whole Topic.
type catalog struct {
	names  map[string]*Topic // by folded name
	topics map[raftlog.Incarnation]*Topic
	groups []groupRange // of all topics, sorted by first group ID
	moves  []Move       // in progress, sorted by group ID
	summary
}

// groupRange is a run of a topic's partitions with consecutive group IDs.
type groupRange struct {
	first raftlog.GroupID
	topic raftlog.Incarnation
	index int // of the first partition
}

// loadCatalog builds the catalog of a state.
func loadCatalog(v view) (*catalog, error) {
	c := &catalog{names: map[string]*Topic{}, topics: map[raftlog.Incarnation]*Topic{}}
	t := newTx(v)
	c.summary = t.summary()
	c.members = t.members()
	c.recoveries = t.recoveries()
	if t.err != nil {
		return nil, t.err
	}

	if err := v.scan([]byte{tableTopic}, c.loadTopic); err != nil {
		return nil, err
	}
	if err := v.scan([]byte{tablePartition}, c.loadPartition); err != nil {
		return nil, err
	}

	for _, topic := range c.topics {
		if len(topic.Partitions) != int(topic.Config.Partitions) {
			return nil, corrupt("topic %q has %d of %d partitions", topic.Name, len(topic.Partitions), topic.Config.Partitions)
		}
		c.indexGroups(topic)
		for _, p := range topic.Partitions {
			c.updateMove(topic.Incarnation, p)
		}
	}
	return c, nil
}

// loadTopic adds a stored topic without its partitions.
func (c *catalog) loadTopic(key, value []byte) error {
	d := newDecoder(value)
	head := d.topicRecord()
	if err := errors.Join(d.End(), wantLength(key, 1+16)); err != nil {
		return corrupt("key %q: %w", key, err)
	}
	if head.Config.Partitions > MaxPartitions {
		return corrupt("topic %q has %d partitions", head.Name, head.Config.Partitions)
	}

	topic := head.topic([16]byte(key[1:]))
	topic.Partitions = make([]Partition, 0, head.Config.Partitions)
	c.put(topic)
	return nil
}

// loadPartition appends a stored partition to its topic. Partitions must arrive in order.
func (c *catalog) loadPartition(key, value []byte) error {
	if err := wantLength(key, 1+16+4); err != nil {
		return corrupt("key %q: %w", key, err)
	}

	topic := c.topics[[16]byte(key[1:17])]
	index := binary.BigEndian.Uint32(key[17:])
	if topic == nil || int(index) != len(topic.Partitions) {
		return corrupt("key %q: partition does not belong to a topic", key)
	}

	d := newDecoder(value)
	topic.Partitions = append(topic.Partitions, d.partition(index))
	if err := d.End(); err != nil {
		return corrupt("key %q: %w", key, err)
	}
	return nil
}

func wantLength(key []byte, n int) error {
	if len(key) != n {
		return errMalformed
	}
	return nil
}

// put adds or replaces a topic.
func (c *catalog) put(t *Topic) {
	c.topics[t.Incarnation] = t
	c.names[foldName(t.Name)] = t
}

// indexGroups adds the raft groups of a new topic to c.groups.
func (c *catalog) indexGroups(t *Topic) {
	for i, p := range t.Partitions {
		if i > 0 && p.Group == t.Partitions[i-1].Group+1 {
			continue
		}
		r := groupRange{p.Group, t.Incarnation, i}
		at, _ := slices.BinarySearchFunc(c.groups, r.first, groupRange.compare)
		c.groups = slices.Insert(c.groups, at, r)
	}
}

func (r groupRange) compare(g raftlog.GroupID) int { return cmp.Compare(r.first, g) }

// drop removes a topic.
func (c *catalog) drop(t *Topic) {
	delete(c.topics, t.Incarnation)
	delete(c.names, foldName(t.Name))
	c.groups = without(c.groups, func(r groupRange) bool { return r.topic == t.Incarnation })
	c.moves = without(c.moves, func(m Move) bool { return m.Incarnation == t.Incarnation })
}

// without deletes the elements for which f returns true. It returns nil if none remain.
func without[T any](list []T, f func(T) bool) []T {
	if list = slices.DeleteFunc(list, f); len(list) == 0 {
		return nil
	}
	return list
}

// updateMove updates c.moves after a change to partition p.
func (c *catalog) updateMove(i raftlog.Incarnation, p Partition) {
	c.moves = without(c.moves, func(m Move) bool { return m.Group == p.Group })
	if m, ok := moveOf(i, p); ok && !m.Target.Waits {
		at, _ := slices.BinarySearchFunc(c.moves, m.Group, func(m Move, g raftlog.GroupID) int { return cmp.Compare(m.Group, g) })
		c.moves = slices.Insert(c.moves, at, m)
	}
}

// apply updates the catalog with the changes of a committed batch, and with the members and
// cluster-wide values after it.
func (c *catalog) apply(changes []change, now summary) error {
	if now.members == nil {
		now.members = c.members
	}
	if now.recoveries == nil {
		now.recoveries = c.recoveries
	}
	c.summary = now

	for _, ch := range changes {
		switch {
		case ch.members, ch.cluster: // covered by the summary
		case ch.created != nil:
			c.put(ch.created)
			c.indexGroups(ch.created)
		case ch.replaced != nil:
			c.drop(ch.replaced)
			c.put(ch.replaced)
			c.indexGroups(ch.replaced)
			for _, p := range ch.replaced.Partitions {
				c.updateMove(ch.replaced.Incarnation, p)
			}
		default:
			if err := c.changeTopic(ch); err != nil {
				return err
			}
		}
	}
	return nil
}

// changeTopic applies a change to an existing topic's state, configuration or replicas.
func (c *catalog) changeTopic(ch change) error {
	topic := c.topics[ch.topic]
	if topic == nil {
		return corrupt("topic %v is in the state and not in the catalog", ch.topic)
	}
	if ch.state == TopicDeleted {
		c.drop(topic)
		return nil
	}

	// Readers may still hold the old topic, so change a copy.
	changed := *topic
	switch {
	case ch.config != nil:
		changed.Config = ch.config.Config
		changed.MinReplicas = ch.config.MinReplicas
		changed.links = ch.config.links
		changed.staged = ch.config.staged
		changed.wasCompacted = ch.config.wasCompacted
	case ch.moved != nil:
		changed.Partitions = slices.Clone(topic.Partitions)
		changed.Partitions[ch.moved.Index] = *ch.moved
		c.updateMove(ch.topic, *ch.moved)
	default:
		changed.State = ch.state
		changed.Deletion = ch.deletion
	}
	c.put(&changed)
	return nil
}

// sorted returns the topics sorted by name.
func (c *catalog) sorted() []*Topic {
	all := make([]*Topic, 0, len(c.topics))
	for _, t := range c.topics {
		all = append(all, t)
	}
	slices.SortFunc(all, func(a, b *Topic) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// assignments returns the replicas assigned to node, sorted by topic name and partition.
func (c *catalog) assignments(node raftlog.NodeID) (all []NodeAssignment) {
	for _, t := range c.sorted() {
		for _, p := range t.Partitions {
			if a := assignmentOn(t, p, node); a.Replica != 0 {
				all = append(all, a)
			}
		}
	}
	return all
}

// assignmentOn returns node's assignment for p. Its Replica is zero if node has none.
func assignmentOn(t *Topic, p Partition, node raftlog.NodeID) NodeAssignment {
	r, _ := p.On(node)
	return NodeAssignment{t, p, r, slices.Contains(p.Target.Added(), Assignment{r, node})}
}

// replicaDead reports whether r was allocated and is no longer assigned to group g. IDs are
// allocated in ascending order together with their assignment and are never reassigned. An
// unassigned ID of an older recovery epoch was either removed or lost in the recovery.
func (c *catalog) replicaDead(g raftlog.GroupID, r raftlog.ReplicaID) bool {
	epoch, n := splitID(uint64(r))
	if n == 0 || epoch > c.cluster.Epoch || (epoch == c.cluster.Epoch && n >= c.nextReplica) {
		return false
	}

	if g == raftlog.MetadataGroup {
		return c.nodeOf(r) == 0
	}
	p := c.partition(g)
	added := slices.ContainsFunc(p.Target.Added(), func(a Assignment) bool { return a.Replica == r })
	return p.position(r) < 0 && !added
}

// partition returns the partition of group g, or the zero Partition.
func (c *catalog) partition(g raftlog.GroupID) Partition {
	at, found := slices.BinarySearchFunc(c.groups, g, groupRange.compare)
	if !found {
		at--
	}
	if at < 0 {
		return Partition{}
	}

	r := c.groups[at]
	partitions := c.topics[r.topic].Partitions[r.index:]
	offset := g - r.first
	if offset < raftlog.GroupID(len(partitions)) && partitions[offset].Group == g {
		return partitions[offset]
	}
	return Partition{}
}

func (c *catalog) member(node raftlog.NodeID) (Member, bool) {
	i, ok := slices.BinarySearchFunc(c.members, node, func(m Member, n raftlog.NodeID) int { return cmp.Compare(m.Node, n) })
	if !ok {
		return Member{}, false
	}
	return c.members[i], true
}

// nodeOf returns the node that holds the given metadata replica, or 0.
func (c *catalog) nodeOf(replica raftlog.ReplicaID) raftlog.NodeID {
	for _, m := range c.members {
		if m.Replica == replica {
			return m.Node
		}
	}
	return 0
}

// maxChangeLog bounds the list of recent topic changes. At least half as many are kept.
const maxChangeLog = 4096

// A changeLog lists the most recently changed topics, oldest first.
type changeLog struct {
	first   uint64 // sequence number of topics[0]
	topics  []raftlog.Incarnation
	indexes []raftlog.Index // for each of topics, the end of the batch that changed it
	since   raftlog.Index   // the log has all changes after this index
}

// restart empties the log when the state is replaced by the one at index.
func (l *changeLog) restart(index raftlog.Index) {
	*l = changeLog{first: l.first + uint64(len(l.topics)), since: index}
}

// add records the changes of the batch that ends at index.
func (l *changeLog) add(index raftlog.Index, changes []change) {
	for _, c := range changes {
		if t := cmp.Or(c.created, c.replaced); t != nil {
			l.topics = append(l.topics, t.Incarnation)
		} else if !c.members && !c.cluster {
			l.topics = append(l.topics, c.topic)
		}
	}
	for len(l.indexes) < len(l.topics) {
		l.indexes = append(l.indexes, index)
	}

	if len(l.topics) > maxChangeLog {
		drop := len(l.topics) - maxChangeLog/2
		l.first += uint64(drop)
		l.topics = slices.Clone(l.topics[drop:])
		l.since = l.indexes[drop-1]
		l.indexes = slices.Clone(l.indexes[drop:])
	}
}

// A TopicCursor records the topics that [Store.TopicChanges] has reported. The zero
// value has seen none. It is not safe for concurrent use.
type TopicCursor struct {
	catalog *catalog // replaced by a snapshot
	next    uint64   // sequence number of the next change to report
	seen    map[raftlog.Incarnation]*Topic
}

// A TopicChange is the net change of a topic between two calls of
// [Store.TopicChanges]. Old or New is nil if the topic did not exist at that call.
// The topics are shared and must not be modified.
type TopicChange struct {
	Incarnation raftlog.Incarnation
	Old, New    *Topic
}

func (c TopicChange) name() string {
	if t := cmp.Or(c.New, c.Old); t != nil {
		return t.Name
	}
	return ""
}

// TopicChanges returns the topics that have changed on this node since the previous
// call with c, sorted by name. Its cost is proportional to their number. Use
// [Store.Watch] to wait for more.
//
// If c is new, far behind or older than a snapshot, TopicChanges compares all topics
// and reports rescanned. It may then list unchanged topics, and omits those that were
// both created and deleted since the previous call.
func (s *Store) TopicChanges(c *TopicCursor) (changes []TopicChange, rescanned bool) {
	m := s.machine
	current := map[raftlog.Incarnation]*Topic{}

	m.mu.Lock()
	log := &m.mu.changeLog
	rescanned = c.catalog != m.mu.catalog || c.next < log.first
	if rescanned {
		for i := range c.seen {
			current[i] = nil
		}
		maps.Copy(current, m.mu.catalog.topics)
	} else {
		for _, i := range log.topics[c.next-log.first:] {
			current[i] = m.mu.catalog.topics[i]
		}
	}
	c.catalog = m.mu.catalog
	c.next = log.first + uint64(len(log.topics))
	m.mu.Unlock()

	return c.advance(current), rescanned
}

// advance records the current state of some topics and returns what differs.
func (c *TopicCursor) advance(current map[raftlog.Incarnation]*Topic) (changes []TopicChange) {
	if c.seen == nil {
		c.seen = map[raftlog.Incarnation]*Topic{}
	}

	for i, t := range current {
		if old := c.seen[i]; old != t || t == nil {
			changes = append(changes, TopicChange{i, old, t})
		}
		c.seen[i] = t
		if t == nil {
			delete(c.seen, i)
		}
	}

	slices.SortFunc(changes, func(a, b TopicChange) int { return cmp.Compare(a.name(), b.name()) })
	return changes
}
