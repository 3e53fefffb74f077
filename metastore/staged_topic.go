package metastore

import (
	"context"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// maxSettled is the number of topics that one command can publish or discard.
const maxSettled = 60_000

// StageTopic creates a staged topic: one that has partitions and reserves its name,
// but is not found by name until [Store.PublishTopics]. Restoring a backup fills such
// a topic.
//
// It returns the errors of CreateTopic.
func (s *Store) StageTopic(ctx context.Context, name string, config TopicConfig) (Topic, error) {
	i, err := s.randomIncarnation()
	if err != nil {
		return Topic{}, err
	}
	return s.proposeTopic(ctx, stageTopic{createTopic{i, name, config}})
}

// StageHeir is not meant for hosts: it is exported only for the packages of this module.
// It is like StageTopic, but the topic's incarnation ends with the given bytes.
func (s *Store) StageHeir(ctx context.Context, name string, config TopicConfig, lineage [8]byte) (Topic, error) {
	i, err := s.randomIncarnation()
	if err != nil {
		return Topic{}, err
	}
	copy(i[len(i)-len(lineage):], lineage[:])
	return s.proposeTopic(ctx, stageTopic{createTopic{i, name, config}})
}

// StagedTopic returns the unpublished topic (see [Store.StageTopic]) that reserves a name,
// ignoring case. The result may be stale.
func (s *Store) StagedTopic(name string) (t Topic, ok bool) {
	s.machine.read(func(c *catalog) {
		if found := c.names[foldName(name)]; found != nil && found.staged {
			t = *found
			ok = true
		}
	})
	return t, ok
}

// PublishTopics atomically turns up to 60,000 staged topics into ordinary ones. It
// fails with ErrTopicNotFound if any was discarded. It may be repeated.
func (s *Store) PublishTopics(ctx context.Context, topics ...raftlog.Incarnation) error {
	_, err := s.propose(ctx, settleTopics{true, topics})
	return err
}

// DiscardTopic begins the deletion of a topic if it is still staged, as
// SetTopicDeleting does, and otherwise has no effect. It may be repeated.
func (s *Store) DiscardTopic(ctx context.Context, i raftlog.Incarnation) error {
	_, err := s.propose(ctx, settleTopics{false, []raftlog.Incarnation{i}})
	return err
}

type stageTopic struct{ createTopic }

func (stageTopic) kind() CommandType          { return typeStageTopic }
func (c stageTopic) apply(t *tx) (any, error) { return c.create(t, true) }

func (c stageTopic) check() error {
	if err := checkTopicName(c.Name); err != nil {
		return err
	}
	if c.Config.needsVersion5() { // this command must be readable at cluster version 4
		return invalid("TopicConfig", c.Config, "no setting of cluster version 5; change those after staging")
	}
	return c.createTopic.check()
}

// settleTopics publishes or discards topics that were created hidden, for restoring a backup.
// The first such command to name a topic decides.
type settleTopics struct {
	Publish bool
	Topics  []raftlog.Incarnation
}

func (settleTopics) kind() CommandType { return typeSettleTopics }

func (c settleTopics) appendBody(b []byte) []byte {
	b = appendUint(codec.AppendBool(b, c.Publish), uint64(len(c.Topics)))
	for _, i := range c.Topics {
		b = append(b, i[:]...)
	}
	return b
}

func (d *decoder) settleTopics() settleTopics {
	c := settleTopics{Publish: d.Bool()}
	for range d.Count(16) {
		c.Topics = append(c.Topics, d.id16())
	}
	return c
}

func (c settleTopics) check() error {
	if len(c.Topics) > maxSettled {
		return invalid("topics", len(c.Topics), "up to %d", maxSettled)
	}
	return nil
}

func (c settleTopics) apply(t *tx) (any, error) {
	for _, i := range c.Topics {
		switch head, ok := t.topic(i); {
		case ok && !head.staged: // already published, or never staged
		case c.Publish && (!ok || head.State != TopicActive):
			return nil, ErrTopicNotFound
		case c.Publish:
			head.staged = false
			t.putConfig(i, head)
		case ok:
			head.State = TopicDeleting
			t.putHead(i, head)
		}
	}
	return nil, nil
}
