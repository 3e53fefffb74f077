package eventloop

import (
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// recordTopic records a topic and maps its raft groups to partitions.
func (l *Loop) recordTopic(t metastore.Topic) {
	last := l.topics[t.Incarnation].Partitions
	l.topics[t.Incarnation] = t
	if len(last) > 0 && len(t.Partitions) > 0 && &last[0] == &t.Partitions[0] {
		return // the same slice, so the placement has not changed
	}

	for _, p := range t.Partitions {
		replicas := p.Replicas
		if p.Target.Adds() {
			replicas = slices.Concat(replicas, p.Target.Added())
		}
		l.groups[p.Group] = groupPlacement{record.TopicPartition{Topic: t.Name, Partition: p.Index}, replicas}
	}
}

// changedTopics returns the topics that were deleted, and those that may have changed.
func (l *Loop) changedTopics(meta *metastore.Store) (gone, now []metastore.Topic) {
	deleted := map[storage.Incarnation]metastore.Topic{}
	if !l.following { // first call: the cursor has not seen the topics known at startup
		l.following = true
		deleted = maps.Clone(l.topics)
	}

	changes, _ := meta.TopicChanges(&l.cursor)
	for _, c := range changes {
		if c.New != nil {
			delete(deleted, c.Incarnation)
			now = append(now, *c.New)
		} else if c.Old != nil {
			deleted[c.Incarnation] = *c.Old
		}
	}
	return slices.Collect(maps.Values(deleted)), now
}

func (l *Loop) reportTopics(gone, now []metastore.Topic) {
	slices.SortFunc(gone, func(a, b metastore.Topic) int { return strings.Compare(a.Name, b.Name) })
	for _, t := range gone {
		l.forget(t)
		if f := l.cfg.On.TopicDeleted; f != nil && !l.cfg.Unlisted(t) {
			l.call(TopicDeleted, func() { f(t) })
		}
	}

	for _, t := range now {
		last, known := l.topics[t.Incarnation]
		l.recordTopic(t)
		if l.cfg.Unlisted(t) {
			continue
		}
		if f := l.cfg.On.TopicCreated; (!known || l.cfg.Unlisted(last)) && f != nil {
			l.call(TopicCreated, func() { f(t) })
		}
		l.reportSoftDeletion(last, t)
	}
}

// reportSoftDeletion calls TopicUndeleted and TopicRetired for a topic whose last reported state was last.
func (l *Loop) reportSoftDeletion(last, t metastore.Topic) {
	was := IsRetired(last.State)
	is := IsRetired(t.State)

	// If the topic was undeleted and deleted again since the last report, report both, so that
	// every TopicRetired is followed by its end, even if the topic never became writable in
	// between.
	deletedAgain := was && is && last.Deletion.At != t.Deletion.At
	undeleted := t
	if deletedAgain {
		undeleted.State = metastore.TopicActive
		undeleted.Deletion = metastore.Deletion{Number: last.Deletion.Number}
	}

	if f := l.cfg.On.TopicUndeleted; f != nil && was && undeleted.State == metastore.TopicActive {
		l.call(TopicUndeleted, func() { f(undeleted) })
	}
	if f := l.cfg.On.TopicRetired; f != nil && is && (!was || deletedAgain) {
		l.call(TopicRetired, func() { f(t) })
	}
}

// IsRetired reports whether s is a soft-deleted state, which includes an unfinished undeletion.
func IsRetired(s metastore.TopicState) bool {
	return s == metastore.TopicRetiring || s == metastore.TopicRetired || s == metastore.TopicRestoring
}

func (l *Loop) forget(t metastore.Topic) {
	delete(l.topics, t.Incarnation)
	for _, p := range t.Partitions {
		delete(l.groups, p.Group)
		delete(l.leaders, p.Group)
		delete(l.failures, p.Group)
	}
}
