package metastore

import (
	"fmt"
	"math"

	"github.com/stelelog/stele/raftlog"
)

// decide applies one command, writing its effects to t. It is deterministic: given the same
// state and command, every replica writes the same bytes and returns the same result.
//
// A refusal is a normal result. It changes only the newest command type and any writes that the
// command marked with tx.keep. A non-nil err means that the state is corrupt and the group must
// stop.
func decide(t *tx, c command) (value any, refusal, err error) {
	// The command gets its own transaction, so that a refusal can discard its writes.
	one := newTx(t)
	refusal = c.check()
	if refusal == nil && c.kind() != typeGenesis {
		refusal = c.kind().allowedAt(one.cluster().Version)
	}
	if refusal == nil {
		value, refusal = c.apply(one)
	}
	if refusal == nil {
		one.followCluster(c.kind())
	}
	if one.err != nil {
		return nil, nil, one.err
	}

	if refusal == nil || one.keep {
		one.mergeInto(t)
	}
	if c.kind() != typeGenesis {
		noteType(t, c.kind())
	}
	return value, refusal, t.err
}

// noteType records the newest command type applied, even if it was rejected, so that a build
// that does not know the type refuses to open the state.
func noteType(t *tx, kind CommandType) {
	f := t.format()
	if t.err == nil && kind > f.Newest {
		f.Newest = kind
		t.put([]byte{tableFormat}, f.encode())
	}
}

// apply creates the state at index 1. The initial configuration is not a log entry: each initial
// member applies it locally, and later members receive it in a snapshot. It is therefore applied
// exactly once, and the group never has a leader without members.
func (g Genesis) apply(t *tx) (any, error) {
	if _, ok := t.applied(); ok {
		return nil, invalid("Genesis", g.ClusterID, "a genesis applied to an empty state")
	}

	t.put([]byte{tableFormat}, format{layoutVersion, typeGenesis}.encode())
	t.put([]byte{tableCluster}, cluster{g.ClusterID, g.Epoch, firstVersion}.encode())

	next := map[counter]uint64{counterNode: 1, counterReplica: 1, counterGroup: firstGroup, counterProducer: 1}
	for _, m := range g.Members {
		m.Zone = "" // not part of version 1
		t.put(keyNode(tableMember, m.Node), encodeMember(m))
		t.putLoad(m.Node, load{})
		_, node := splitID(uint64(m.Node))
		_, replica := splitID(uint64(m.Replica))
		next[counterNode] = max(next[counterNode], node+1)
		next[counterReplica] = max(next[counterReplica], replica+1)
	}
	for c, n := range next {
		t.put([]byte{tableCounter, byte(c)}, appendUint(nil, n))
	}

	t.put([]byte{tableApplied}, applied{genesisIndex, genesisTerm, g.Begin().Conf}.encode())
	t.changes = append(t.changes, change{members: true})
	return nil, nil
}

func (c createTopic) apply(t *tx) (any, error) { return c.create(t, false) }

func (c createTopic) create(t *tx, staged bool) (any, error) {
	if _, dead := t.tombstone(c.Incarnation); dead {
		return nil, ErrTopicNotFound // a late retry for a topic that has since been deleted
	}
	if head, ok := t.topic(c.Incarnation); ok {
		return existingTopic(t, c, head)
	}
	if i, taken := t.named(c.Name); taken {
		return nil, nameTaken(t, c.Name, i)
	}

	members := t.members()
	staying := nonDraining(members)
	head := topicHead{State: TopicActive, Name: c.Name, Config: c.Config, staged: staged}
	head.applyDefaults(members, t.cluster().Version)
	config := head.Config
	if err := config.validate(max(len(staying), clusterSize(members))); err != nil {
		return nil, err
	}
	if err := checkPartitionLimit(t, members, config.Partitions); err != nil {
		return nil, err
	}

	nodes, err := candidatesOf(t, staying, int(config.Replicas))
	if err != nil {
		return nil, err
	}

	topic := head.topic(c.Incarnation)
	topic.Partitions = placePartitions(t, nodes, config)

	t.put(keyIncarnation(tableTopic, c.Incarnation), head.encode())
	t.put(keyName(c.Name), c.Incarnation[:])
	for _, p := range topic.Partitions {
		t.put(keyPartition(c.Incarnation, p.Index), appendPartition(nil, p))
	}
	t.changes = append(t.changes, change{created: topic})
	return topic, nil
}

// existingTopic returns the current state of a topic that c has already created. The proposer
// picks the incarnation, so a retry after an unknown outcome finds its own topic.
func existingTopic(t *tx, c createTopic, head topicHead) (any, error) {
	if head.Name != c.Name {
		return nil, invalid("TopicSpec.Incarnation", c.Incarnation, "an incarnation that no other topic uses")
	}
	return t.readPartitions(head.topic(c.Incarnation)), nil
}

// checkPartitionLimit returns an error if adding partitions would exceed MaxClusterPartitions.
// It counts existing partitions by their preferred leaders.
func checkPartitionLimit(t *tx, members []Member, partitions uint32) error {
	var have uint64
	for _, m := range members {
		have += t.load(m.Node).Leads
	}
	if have+uint64(partitions) > MaxClusterPartitions {
		return invalid("TopicConfig.Partitions", partitions, "1 to %d: the cluster has %d partitions and allows %d in total",
			MaxClusterPartitions-min(have, MaxClusterPartitions), have, MaxClusterPartitions)
	}
	return nil
}

func nameTaken(t *tx, name string, i raftlog.Incarnation) error {
	head, ok := t.topic(i)
	if !ok {
		t.fail(corrupt("name refers to missing topic %v", i))
	}

	switch head.State {
	case TopicDeleting, TopicRetiring, TopicRetired:
		return refusedBy(i, head)
	}
	if head.staged {
		return fmt.Errorf("%w; an unfinished restore holds the name", named(ErrTopicExists, head.Name))
	}
	if head.Name != name {
		return fmt.Errorf("%w; names that differ only in case count as the same name", named(ErrTopicExists, head.Name))
	}
	return named(ErrTopicExists, head.Name)
}

// placePartitions chooses nodes for new partitions, allocates their group and replica IDs, and
// updates the nodes' load.
func placePartitions(t *tx, nodes []candidate, config TopicConfig) []Partition {
	choose := place
	if t.avoid != nil {
		choose = t.avoid.place
	}

	places := choose(nodes, int(config.Partitions), int(config.Replicas))
	partitions := make([]Partition, len(places))
	for i, on := range places {
		p := Partition{Index: uint32(i), Group: raftlog.GroupID(t.next(counterGroup))}
		for _, node := range on {
			p.Replicas = append(p.Replicas, Assignment{raftlog.ReplicaID(t.next(counterReplica)), node})
		}
		partitions[i] = p
	}
	for _, n := range nodes { // place has updated the loads
		t.putLoad(n.Node, n.load)
	}
	return partitions
}

func (c topicDeleting) apply(t *tx) (any, error) {
	head, ok := t.topic(c.Incarnation)
	if !ok {
		if _, dead := t.tombstone(c.Incarnation); dead {
			return nil, nil
		}
		return nil, ErrTopicNotFound
	}
	if err := head.refuseSystem(); err != nil {
		return nil, err
	}

	if head.State != TopicDeleting {
		head.State = TopicDeleting
		t.putHead(c.Incarnation, head)
	}
	return nil, nil
}

func (c topicDeleted) apply(t *tx) (any, error) {
	head, ok := t.topic(c.Incarnation)
	if !ok {
		if _, dead := t.tombstone(c.Incarnation); dead {
			return nil, nil
		}
		return nil, ErrTopicNotFound
	}
	if head.State != TopicDeleting {
		return nil, invalid("Topic.State", head.State, "%v", TopicDeleting)
	}

	for i := range head.Config.Partitions {
		t.releaseLoad(t.partition(c.Incarnation, i))
		t.remove(keyPartition(c.Incarnation, i))
	}

	for _, a := range head.links.all {
		t.unlink(a)
	}

	t.remove(keyIncarnation(tableTopic, c.Incarnation))
	t.remove(keyName(head.Name))
	t.put(keyIncarnation(tableTombstone, c.Incarnation), encodeTombstone(head.Name))
	t.changes = append(t.changes, change{topic: c.Incarnation, state: TopicDeleted})
	return nil, nil
}

// releaseLoad stops counting p towards its nodes' load and the limit on concurrent moves.
func (t *tx) releaseLoad(p Partition) {
	for n, a := range p.Replicas {
		leads := 0
		if n == 0 {
			leads = 1
		}
		t.addLoad(a.Node, -1, -leads)
	}

	if p.Target != nil {
		t.unassign(p.Target)
		t.freeSlot(p.Target)
	}
}

func (c allocateProducer) apply(t *tx) (any, error) {
	if c.Name == "" {
		return producer{ID: ProducerID(t.next(counterProducer))}, nil
	}

	key := keyString(tableProducer, c.Name)
	last, known := record(t, key, (*decoder).namedProducer)
	mine := known && last.Token == c.Token
	if mine && (!c.Holds || last.Epoch == c.Held+1) {
		return last.producer, nil // a retry of a request that was granted
	}
	if c.Holds && !(mine && last.Epoch == c.Held) {
		return nil, &ProducerFencedError{c.Name, c.Held, last.Epoch}
	}

	next := namedProducer{last.producer, c.Token}
	if !known || last.Epoch == math.MaxUint32 { // a new name, or its epochs are exhausted
		next.producer = producer{ID: ProducerID(t.next(counterProducer))}
	} else {
		next.Epoch++
	}
	t.put(key, next.encode())
	return next.producer, nil
}

func (c setAddress) apply(t *tx) (any, error) {
	m, err := t.memberWithNonce(c.Node, c.Nonce)
	if err != nil {
		return nil, err
	}

	if m.Addr != c.Addr {
		m.Addr = c.Addr
		t.put(keyNode(tableMember, c.Node), encodeMember(m))
		t.changes = append(t.changes, change{members: true})
	}
	return nil, nil
}

func (c setSetting) apply(t *tx) (any, error) {
	if c.Value == "" {
		t.remove(keyString(tableSetting, c.Key))
	} else {
		t.put(keyString(tableSetting, c.Key), []byte(c.Value))
	}
	return nil, nil
}
