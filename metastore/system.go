package metastore

import (
	"context"
	"errors"
	"strings"
)

// systemPrefix starts the name of a system topic. It is illegal in other names.
const systemPrefix = "+"

func isSystemName(name string) bool { return strings.HasPrefix(name, systemPrefix) }

// checkStoredName is checkTopicName, but also accepts the names of system topics.
func checkStoredName(name string) error {
	if len(name) <= maxNameBytes {
		name = strings.TrimPrefix(name, systemPrefix)
	}
	return checkTopicName(name)
}

// IsSystem reports whether the topic holds the cluster's own state, or is staged by an
// unfinished restore. Applications cannot list, read, write or change such a topic.
func (t Topic) IsSystem() bool { return t.staged || isSystemName(t.Name) }

// SystemTopic returns the system topic with the given name, which must start with
// "+". If there is none, it creates one with the given number of partitions, without
// waiting for their leaders. The topic has one replica per member, up to three.
//
// It returns a *ClusterVersionError below cluster version 4. It may be called
// concurrently on any nodes, and repeated after any error.
func (s *Store) SystemTopic(ctx context.Context, name string, partitions uint32) (Topic, error) {
	if !isSystemName(name) {
		return Topic{}, invalid("Topic.Name", name, "a name that starts with %q", systemPrefix)
	}
	if t, err := s.Topic(name); err == nil {
		return t, nil
	}
	t, err := s.create(ctx, TopicSpec{Name: name, Config: TopicConfig{Partitions: partitions}})
	if errors.Is(err, ErrTopicExists) {
		return s.FindTopic(ctx, name)
	}
	return t, err
}

// refuseSystem refuses a change to a system topic.
func (t topicHead) refuseSystem() error {
	if isSystemName(t.Name) {
		return invalid("Topic.Name", t.Name, "not a system topic")
	}
	return nil
}

// replaceLostSystemPartitions gives a new, empty raft group to each system partition
// that a forced recovery left without replicas. Deleting the topic, the remedy for
// other lost partitions, is not possible. The group starts with one replica.
func (t *tx) replaceLostSystemPartitions() error {
	for _, topic := range t.followingTopics() {
		if !isSystemName(topic.Name) {
			continue
		}
		t.readPartitions(topic)
		for i, p := range topic.Partitions {
			if len(p.Replicas) > 0 {
				continue
			}
			nodes, err := candidatesOf(t, nonDraining(t.members()), 1)
			if err != nil {
				return err
			}
			if p.Target != nil { // it had nothing to copy
				t.addLoad(p.Target.Add.Node, -1, 0)
				t.freeSlot(p.Target)
			}
			p = placePartitions(t, nodes, TopicConfig{Partitions: 1, Replicas: 1})[0]
			p.Index = uint32(i)
			topic.Partitions[i] = p
			t.put(keyPartition(topic.Incarnation, p.Index), appendPartition(nil, p))
		}
		t.changes = append(t.changes, change{replaced: topic})
	}
	return nil
}
