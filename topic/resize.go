package topic

import (
	"cmp"
	"context"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// AddPartitions raises a topic's number of partitions to total and waits until the new ones
// have leaders and are covered by the topic's queues. See [metastore.Store.AddPartitions] for
// errors. If ctx ends, the outcome is unknown and the call may be repeated.
func (m *Manager) AddPartitions(ctx context.Context, name string, total uint32) (metastore.Topic, error) {
	ctx, cancel, err := m.whileOpen(ctx)
	defer cancel()

	var t metastore.Topic
	err = cmp.Or(err, admit.Ordinary(ctx, m.cfg.Meta, name, func(c *metastore.TopicConfig) { c.Partitions = total }))
	if err == nil {
		t, err = m.findNow(ctx, name)
	}
	before := len(t.Partitions)
	if err == nil {
		t, err = m.cfg.Meta.AddPartitions(ctx, t.Incarnation, total)
	}
	if err != nil {
		return metastore.Topic{}, request.Explain(ctx, err, "add partitions to %q", name)
	}

	added := t
	added.Partitions = t.Partitions[before:]
	if err := m.awaitLeaders(ctx, &added); err != nil {
		return t, request.Explain(ctx, err, "partitions were added to %q; wait for their leaders", name)
	}
	if err := m.coverAdded(ctx, t); err != nil {
		return t, raftlog.Unknown(request.Explain(ctx, err, "partitions were added to %q; wait for its queues and children", name))
	}
	return t, nil
}

// coverAdded extends features such as queues to the new partitions of t and its child topics.
func (m *Manager) coverAdded(ctx context.Context, t metastore.Topic) error {
	if err := m.cfg.Meta.Session(ctx); err != nil {
		return err
	}

	grown := []metastore.Topic{t}
	_, attachments := m.cfg.Meta.Attachments(t.Incarnation)
	for _, a := range attachments {
		if child, _ := m.cfg.Meta.TopicByIncarnation(a.Child); a.Parent == t.Incarnation && child.State == metastore.TopicActive {
			grown = append(grown, child)
		}
	}

	m.ext.Lock()
	covers := m.ext.afterAdd
	m.ext.Unlock()
	for _, topic := range grown {
		for _, cover := range covers {
			if err := cover(ctx, topic); err != nil {
				return err
			}
		}
	}
	return nil
}

// firstTerm returns the term in which a partition's log begins. A partition added in a
// later recovery epoch than its topic may replace one that the recovery lost, so it
// begins above every term of that one.
//
// All replicas must agree. Group IDs never change, except in system topics.
func firstTerm(a metastore.NodeAssignment) raftlog.Term {
	epochOf := func(p metastore.Partition) uint64 { return uint64(p.Group) / metastore.RecoveryID(1, 0) }
	epoch := epochOf(a.Partition)
	if epoch == 0 || a.Topic.IsSystem() || epoch == epochOf(a.Topic.Partitions[0]) {
		return 1
	}
	return raftlog.Term(epoch)*raftlog.RecoveryTerm(0) + 1
}

// SetReplicas sets a topic's number of replicas. They are added or removed in the
// background. See [metastore.Store.SetReplicas] for errors.
func (m *Manager) SetReplicas(ctx context.Context, name string, replicas uint32) (metastore.Topic, error) {
	ctx, cancel, err := m.whileOpen(ctx)
	defer cancel()

	var t metastore.Topic
	if err == nil {
		t, err = m.findNow(ctx, name)
	}
	if err == nil {
		t, err = m.cfg.Meta.SetReplicas(ctx, t.Incarnation, replicas)
	}

	store, lookupErr := m.cfg.Meta.Topic(reserved.HiddenPart(t.Incarnation))
	if err == nil && lookupErr == nil {
		// The topic's hidden store would copy the count itself later, but a decommission may follow at once.
		_ = m.cfg.Meta.CopyReplicas(ctx, store.Incarnation, t.Incarnation)
	}
	return t, request.Explain(ctx, err, "set the replicas of %q", name)
}
