package metastore

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/once"
	"github.com/stelelog/stele/raftlog"
)

// UpdateTopic changes the configuration of topic incarnation i and returns the topic. On
// success, the change is durable on a quorum.
//
// It calls change with the current configuration, and again if another change intervenes.
// change may set any field but Partitions and Replicas. Zero selects a field's default, and
// clearing Compact also clears the fields that require it.
//
// Errors: *InvalidError, also if a child topic could no longer store what its parent accepts,
// ErrTopicNotFound and those of Topic.Refusal.
func (s *Store) UpdateTopic(ctx context.Context, i raftlog.Incarnation, change func(*TopicConfig)) (Topic, error) {
	if change == nil {
		return Topic{}, invalid("change", nil, "a function")
	}

	for {
		if err := s.Barrier(ctx); err != nil {
			return Topic{}, err
		}
		t, err := s.TopicByIncarnation(i)
		if err == nil && t.State == TopicDeleted {
			err = named(ErrTopicNotFound, t.Name)
		} else if err == nil {
			err = t.Refusal()
		}
		if err != nil {
			return Topic{}, err
		}

		from := t.Config
		to := from
		change(&to)
		switch {
		case to.Partitions != from.Partitions:
			return Topic{}, invalid("TopicConfig.Partitions", to.Partitions, "%d; use AddPartitions", from.Partitions)
		case to.Replicas != from.Replicas:
			return Topic{}, invalid("TopicConfig.Replicas", to.Replicas, "%d; use SetReplicas", from.Replicas)
		}

		to = to.replacing(from)
		t, err = s.proposeTopic(ctx, updateTopic{i, from.settings(), to.settings()})
		if !errors.Is(err, ErrStale) {
			return t, err
		}
	}
}

// SwapTopicConfig is not meant for hosts: it is exported only for the packages of this module.
// It returns a function that replaces a topic's configuration from with to, or else returns ErrStale. That
// function first calls check, and returns its error.
//
// A change of the topic that check has not seen also causes ErrStale. Repeated calls,
// which must not be concurrent, then make the change at most once. They return once.ErrExpired if it is
// no longer known whether one of them has made it.
func SwapTopicConfig(s *Store, i raftlog.Incarnation, from, to TopicConfig, check func(context.Context) error) func(context.Context) error {
	update := updateTopic{i, from.settings(), to.replacing(from).settings()}
	var ticket once.Ticket

	return func(ctx context.Context) error {
		for {
			if ticket.ID != 0 {
				_, err := s.propose(ctx, identified{ticket, update})
				if errors.Is(err, errConflict) {
					return ErrStale
				}
				if !errors.Is(err, errExpired) {
					return err
				}
			}

			if err := s.Barrier(ctx); err != nil {
				return err
			}

			// Changes of anything expire a ticket. If none was of this topic, no attempt has taken effect.
			if ticket.ID != 0 && s.machine.mayHaveChanged(i, raftlog.Index(ticket.Seen)) {
				return raftlog.Refused(once.ErrExpired)
			}
			ticket = once.Ticket{}

			seen := s.machine.applied().Index
			err := cmp.Or(check(ctx), s.requireConfig(i, from))
			if err != nil {
				return err
			}

			if ticket, err = s.newTicket(seen); err != nil {
				return err
			}
		}
	}
}

// mayHaveChanged reports whether a topic has changed after an index, or the change log does not reach back that far.
func (m *machine) mayHaveChanged(i raftlog.Incarnation, after raftlog.Index) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	log := &m.mu.changeLog
	first, _ := slices.BinarySearch(log.indexes, after+1)
	return after < log.since || slices.Contains(log.topics[first:], i)
}

// requireConfig returns ErrStale unless a topic has the configuration c in the local metadata.
func (s *Store) requireConfig(i raftlog.Incarnation, c TopicConfig) error {
	t, err := s.TopicByIncarnation(i)
	if err == nil && t.Config != c {
		return ErrStale
	}
	return err
}

// replacing returns c without the settings of compaction, if it turns that off.
func (c TopicConfig) replacing(from TopicConfig) TopicConfig {
	if from.Compact && !c.Compact {
		c.TombstoneAge = 0
		c.MinCompactionLag = 0
		c.MaxCompactionLag = 0
	}
	return c
}

// StoredConfig is not meant for hosts: it is exported only for the packages of this module.
// It returns to as UpdateTopic would store it in place of from, and whether that is invalid.
func StoredConfig(from, to TopicConfig) (TopicConfig, error) {
	stored := to.replacing(from).settings()
	stored.Partitions = to.Partitions
	stored.Replicas = to.Replicas
	return stored, stored.check()
}

// settings returns the fields that UpdateTopic can change, as they are stored.
func (c TopicConfig) settings() TopicConfig {
	c = c.withDefaults(1)
	c.Partitions = 0
	c.Replicas = 0
	c.Retention = c.Retention.rounded()
	for _, d := range []*time.Duration{&c.TombstoneAge, &c.MinCompactionLag, &c.MaxCompactionLag, &c.DeduplicationWindow} {
		*d = Retention{Age: *d}.rounded().Age
	}
	return c
}

// HasGaps reports whether the topic is or has been compacted, so that offsets may be
// missing between its records.
func (t Topic) HasGaps() bool { return t.Config.Compact || t.wasCompacted }

// updateTopic is a compare-and-swap, so that concurrent changes of different fields are
// all kept.
type updateTopic struct {
	Incarnation raftlog.Incarnation
	From, To    TopicConfig // only the fields that UpdateTopic can change
}

func (updateTopic) kind() CommandType { return typeUpdateTopic }
func (c updateTopic) check() error    { return c.To.check() }

func (c updateTopic) appendBody(b []byte) []byte {
	return appendConfig(appendConfig(append(b, c.Incarnation[:]...), c.From), c.To)
}

func (c updateTopic) apply(t *tx) (any, error) {
	head, err := t.changeable(c.Incarnation)
	if err != nil {
		return nil, err
	}

	old := head.Config
	to := c.To.settings()
	switch old.settings() {
	case to: // already in effect, as after a duplicate
	case c.From.settings():
		to.Partitions = old.Partitions
		to.Replicas = old.Replicas
		head.Config = to
		head.wasCompacted = head.wasCompacted || (old.Compact && !to.Compact)
		if err := t.checkAttached(c.Incarnation, head); err != nil {
			return nil, err
		}
		t.putConfig(c.Incarnation, head)
	default:
		return nil, ErrStale
	}
	return t.readPartitions(head.topic(c.Incarnation)), nil
}

// exactUpdate is how an updateTopic applies under a request ID. That rules out a duplicate, so a result
// that is already in effect is another caller's: two callers that each add one must add two.
type exactUpdate struct{ updateTopic }

func (c exactUpdate) apply(t *tx) (any, error) {
	if head, err := t.changeable(c.Incarnation); err == nil && head.Config.settings() != c.From.settings() {
		return nil, ErrStale
	}
	return c.updateTopic.apply(t)
}

// checkAttached checks a topic's new configuration against its parent or children.
func (t *tx) checkAttached(i raftlog.Incarnation, head topicHead) error {
	for _, a := range head.links.all {
		parent := head
		child := head
		if a.Parent == i {
			child, _ = t.topic(a.Child)
		} else {
			parent, _ = t.topic(a.Parent)
		}

		if parent.State == TopicDeleting || child.State == TopicDeleting {
			continue
		}
		if e, ok := errors.AsType[*InvalidError](checkChildConfig(parent.Config, child.Config)); ok {
			return invalid(e.Field, e.Value, "in %q, the child of %q: %s", child.Name, parent.Name, e.Allowed)
		}
	}
	return nil
}

// GrowTopic is AddPartitions that also accepts a compacted topic. Most keys then map to
// another partition, and their last records in the old one are never superseded.
func (s *Store) GrowTopic(ctx context.Context, i raftlog.Incarnation, total uint32) (Topic, error) {
	return s.proposeTopic(ctx, growTopic{addPartitions{i, total}})
}

type growTopic struct{ addPartitions }

func (growTopic) kind() CommandType          { return typeGrowTopic }
func (c growTopic) apply(t *tx) (any, error) { return c.add(t, true) }
