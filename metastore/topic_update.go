package metastore

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
)

// AddPartitions raises a topic's number of partitions to total and returns the topic.
// If it has that many already, nothing changes, so the call may be repeated.
// Attached children grow in the same step.
//
// Errors: *InvalidError for a smaller total, a child or a compacted topic, ErrTooFewNodes,
// ErrTopicNotFound and those of Topic.Refusal.
func (s *Store) AddPartitions(ctx context.Context, i raftlog.Incarnation, total uint32) (Topic, error) {
	return s.proposeTopic(ctx, addPartitions{i, total})
}

// SetReplicas sets a topic's Config.Replicas and returns the topic. Zero selects the
// default, as in TopicConfig. The partitions change afterwards, through StartMove.
//
// Errors: *InvalidError, ErrTopicNotFound and those of Topic.Refusal.
func (s *Store) SetReplicas(ctx context.Context, i raftlog.Incarnation, replicas uint32) (Topic, error) {
	return s.proposeTopic(ctx, setReplicas{i, replicas})
}

// CopyReplicas gives topic i the Config.Replicas and MinReplicas of another, unless the local
// metadata shows that it has them.
//
// Errors are those of SetReplicas, for either topic.
func (s *Store) CopyReplicas(ctx context.Context, i, from raftlog.Incarnation) error {
	if err := s.Session(ctx); err != nil {
		return err
	}

	to, err := s.TopicByIncarnation(i)
	source, sourceErr := s.TopicByIncarnation(from)
	if err := cmp.Or(err, sourceErr); err != nil {
		return err
	}
	if to.Config.Replicas == source.Config.Replicas && to.MinReplicas == source.MinReplicas {
		return nil
	}

	_, err = s.propose(ctx, copyReplicas{i, from})
	return err
}

func (s *Store) proposeTopic(ctx context.Context, c command) (Topic, error) {
	v, err := s.propose(ctx, c)
	if err != nil {
		return Topic{}, err
	}
	t, ok := v.(*Topic)
	if !ok {
		return Topic{}, errNoValue
	}
	return *t, nil
}

// changeable returns a topic whose configuration an application may change.
func (t *tx) changeable(i raftlog.Incarnation) (topicHead, error) {
	head, ok := t.topic(i)
	switch {
	case !ok:
		return head, ErrTopicNotFound
	case head.State != TopicActive:
		return head, refusedBy(i, head)
	}
	return head, head.refuseSystem()
}

// putConfig stores a change of a topic's Config, MinReplicas, attachments or visibility.
func (t *tx) putConfig(i raftlog.Incarnation, head topicHead) {
	t.put(keyIncarnation(tableTopic, i), head.encode())
	t.changes = append(t.changes, change{topic: i, config: &head})
}

// readPartitions fills in the partitions of topic and returns it.
func (t *tx) readPartitions(topic *Topic) *Topic {
	for i := range topic.Config.Partitions {
		topic.Partitions = append(topic.Partitions, t.partition(topic.Incarnation, i))
	}
	return topic
}

// addPartitions carries a total, not a difference, so a duplicate has no effect.
type addPartitions struct {
	Incarnation raftlog.Incarnation
	Total       uint32
}

func (addPartitions) kind() CommandType { return typeAddPartitions }

func (c addPartitions) appendBody(b []byte) []byte {
	return appendUint(append(b, c.Incarnation[:]...), uint64(c.Total))
}

func (c addPartitions) check() error {
	if c.Total < 1 || c.Total > MaxPartitions {
		return invalid("TopicConfig.Partitions", c.Total, "the current number to %d", MaxPartitions)
	}
	return nil
}

func (c addPartitions) apply(t *tx) (any, error) { return c.add(t, false) }

func (c addPartitions) add(t *tx, evenCompacted bool) (any, error) {
	head, err := t.changeable(c.Incarnation)
	if err != nil {
		return nil, err
	}

	topic := t.readPartitions(head.topic(c.Incarnation))
	have := head.Config.Partitions
	switch {
	case c.Total == have:
		return topic, nil
	case head.Config.Compact && !evenCompacted:
		return nil, invalid("TopicConfig.Partitions", c.Total, "%d: the keys of a compacted topic cannot change partition", have)
	case c.Total < have:
		return nil, invalid("TopicConfig.Partitions", c.Total, "%d to %d: partitions cannot be removed", have, MaxPartitions)
	}

	if err := t.growChildren(topic, c.Total); err != nil {
		return nil, err
	}
	if err := t.grow(topic, c.Total); err != nil {
		return nil, err
	}
	return topic, nil
}

// grow adds partitions to topic until it has total.
func (t *tx) grow(topic *Topic, total uint32) error {
	members := t.members()
	have := topic.Config.Partitions
	if err := checkPartitionLimit(t, members, total-have); err != nil {
		return err
	}
	nodes, err := candidatesOf(t, nonDraining(members), int(topic.Config.Replicas))
	if err != nil {
		return err
	}

	for _, p := range placePartitions(t, nodes, TopicConfig{Partitions: total - have, Replicas: topic.Config.Replicas}) {
		p.Index += have
		topic.Partitions = append(topic.Partitions, p)
		t.put(keyPartition(topic.Incarnation, p.Index), appendPartition(nil, p))
	}

	if topic.Config.DeduplicationWindow != 0 {
		topic.grownFrom = append(slices.Clip(topic.grownFrom), have)
	}
	topic.Config.Partitions = total
	t.put(keyIncarnation(tableTopic, topic.Incarnation), topic.head().encode())
	t.changes = append(t.changes, change{replaced: topic})
	return nil
}

type setReplicas struct {
	Incarnation raftlog.Incarnation
	Replicas    uint32 // 0 selects the default
}

func (setReplicas) kind() CommandType { return typeSetReplicas }
func (setReplicas) check() error      { return nil }

func (c setReplicas) appendBody(b []byte) []byte {
	return appendUint(append(b, c.Incarnation[:]...), uint64(c.Replicas))
}

func (c setReplicas) apply(t *tx) (any, error) {
	head, err := t.changeable(c.Incarnation)
	if err != nil {
		return nil, err
	}

	// A topic that already tracks the cluster's size keeps its minimum if the default is requested.
	if c.Replicas != 0 || head.MinReplicas == 0 {
		members := t.members()
		head.Config.Replicas = c.Replicas
		head.applyDefaults(members, t.cluster().Version)
		if err := head.Config.validate(max(len(nonDraining(members)), clusterSize(members))); err != nil {
			return nil, err
		}
		t.putConfig(c.Incarnation, head)
	}
	return t.readPartitions(head.topic(c.Incarnation)), nil
}

// copyReplicas gives a topic the replica count of another. If that count tracks the cluster's size,
// so does the copy.
type copyReplicas struct{ Incarnation, From raftlog.Incarnation }

func (copyReplicas) kind() CommandType { return typeCopyReplicas }
func (copyReplicas) check() error      { return nil }

func (c copyReplicas) appendBody(b []byte) []byte {
	return append(append(b, c.Incarnation[:]...), c.From[:]...)
}

func (c copyReplicas) apply(t *tx) (any, error) {
	head, err := t.changeable(c.Incarnation)
	from, fromErr := t.changeable(c.From)
	if err = cmp.Or(err, fromErr); err != nil {
		return nil, err
	}

	head.Config.Replicas = from.Config.Replicas
	head.MinReplicas = from.MinReplicas
	t.putConfig(c.Incarnation, head)
	return nil, nil
}

// applyDefaults fills in the configuration and decides whether the topic's replica count tracks
// the size of the cluster.
func (t *topicHead) applyDefaults(members []Member, version uint64) {
	follows := t.Config.Replicas == 0 && version >= since.Resizing
	t.Config = t.Config.withDefaults(clusterSize(members))
	t.MinReplicas = 0
	switch {
	case isSystemName(t.Name):
		t.Config.Replicas = followedReplicas(1, members)
		t.MinReplicas = 1
	case follows && t.Config.Replicas < defaultReplicas:
		t.MinReplicas = t.Config.Replicas
	}
}

// followedReplicas returns the replica count of a topic whose count tracks the cluster's size.
// Dead members count: an outage must not lower it.
func followedReplicas(minimum uint32, members []Member) uint32 {
	return max(minimum, uint32(min(defaultReplicas, clusterSize(nonDraining(members)))))
}

// followCluster updates the replica counts of the topics that track the cluster's size, after a
// command that may have changed it. There are no such topics below version 4.
func (t *tx) followCluster(after CommandType) {
	if e := after.rules().effect; e != resizesCluster && e != changesDeparture {
		return
	}

	members := t.members()
	for _, topic := range t.followingTopics() {
		if n := followedReplicas(topic.MinReplicas, members); n != topic.Config.Replicas {
			topic.Config.Replicas = n
			t.putConfig(topic.Incarnation, topic.head())
		}
	}
}

// followingTopics returns the topics whose replica count tracks the cluster's size, without
// their partitions.
func (t *tx) followingTopics() (topics []*Topic) {
	t.fail(t.scan([]byte{tableTopic}, func(key, value []byte) error {
		d := newDecoder(value)
		head := d.topicRecord()
		if err := errors.Join(d.End(), wantLength(key, 1+16)); err != nil {
			return corrupt("key %q: %w", key, err)
		}
		if head.MinReplicas != 0 {
			topics = append(topics, head.topic(raftlog.Incarnation(key[1:])))
		}
		return nil
	}))
	return topics
}

// setRetention changes a topic's retention.
type setRetention struct {
	Incarnation raftlog.Incarnation
	Retention   Retention
}

func (setRetention) kind() CommandType { return typeSetRetention }
func (c setRetention) check() error    { return c.Retention.check() }

func (c setRetention) appendBody(b []byte) []byte {
	b = appendUint(append(b, c.Incarnation[:]...), uint64(c.Retention.rounded().Age.Milliseconds()))
	return appendUint(b, uint64(c.Retention.Bytes))
}

func (d *decoder) setRetention() setRetention {
	return setRetention{d.id16(), Retention{
		Age:   time.Duration(d.UvarintMax(uint64(MaxRetentionAge.Milliseconds()))) * time.Millisecond,
		Bytes: int64(d.UvarintMax(MaxRetentionBytes)),
	}}
}

// apply is idempotent. It only records the setting, which the partitions enforce.
func (c setRetention) apply(t *tx) (any, error) {
	head, err := t.changeable(c.Incarnation)
	if err != nil {
		return nil, err
	}

	if head.Config.Retention != c.Retention {
		head.Config.Retention = c.Retention
		if head.Config.Compact && !c.Retention.IsZero() { // only the updateTopic command may combine the two
			return nil, invalid("TopicConfig.Retention", c.Retention, "none in a compacted topic")
		}
		t.putConfig(c.Incarnation, head)
	}
	return existingTopic(t, createTopic{Incarnation: c.Incarnation, Name: head.Name}, head)
}

// SetRetention changes the retention of topic incarnation i and returns the topic. On success,
// the change is durable on a quorum. It may be repeated, and does not affect a newer topic with
// the same name.
//
// Errors: ErrTopicNotFound, those of Topic.Refusal, and *InvalidError.
func (s *Store) SetRetention(ctx context.Context, i raftlog.Incarnation, r Retention) (Topic, error) {
	if err := r.check(); err != nil {
		return Topic{}, err
	}

	return s.UpdateTopic(ctx, i, func(c *TopicConfig) { c.Retention = r })
}
