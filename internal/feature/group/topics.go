package group

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/feature/group/consume"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

func isDeleted(err error) bool {
	_, retired := errors.AsType[*metastore.TopicRetiredError](err)
	return retired || errors.Is(err, topic.ErrTopicDeleted) || errors.Is(err, metastore.ErrTopicNotFound)
}

// skips reports whether err is about a deleted topic that the consumer can do without.
func (c *Consumer) skips(err error) bool { return c.cfg.SkipDeleted && isDeleted(err) }

// findTopics returns the topics that a new consumer begins with.
func (s *Service) findTopics(ctx context.Context, cfg consume.Config) ([]metastore.Topic, error) {
	topics, missing := s.source.Topics(ctx, cfg.Topics...)
	if !cfg.SkipDeleted || !isDeleted(missing) {
		return topics, missing
	}

	topics = nil
	for _, name := range cfg.Topics {
		if found, err := s.source.Topics(ctx, name); err == nil {
			topics = append(topics, found...)
		} else if !isDeleted(err) {
			return nil, err
		}
	}
	if topics == nil {
		return nil, missing
	}
	return topics, nil
}

func hasTopic(topics []metastore.Topic, t *metastore.Topic) bool {
	return slices.ContainsFunc(topics, func(other metastore.Topic) bool { return other.Incarnation == t.Incarnation })
}

// startsOf returns where the group begins in a topic that it has no offsets for.
func (c *Consumer) startsOf(t *metastore.Topic) starts {
	known := 0
	for _, first := range c.topics { // t may have gained partitions since
		if first.Incarnation == t.Incarnation {
			known = len(first.Partitions)
		}
	}

	return func(partition uint32) topic.Start {
		if int(partition) < known {
			return c.cfg.Start
		}
		return topic.FromStart() // its first records must not depend on when it was noticed
	}
}

func (c *Consumer) deleted(old metastore.Topic) bool {
	t, err := c.service.env.Meta.TopicByIncarnation(old.Incarnation)
	return err == nil && t.State != metastore.TopicActive
}

// dropDeleted keeps skipped topics out of the next join.
func (c *Consumer) dropDeleted() {
	if left := slices.DeleteFunc(slices.Clone(c.listed), c.deleted); c.cfg.SkipDeleted && len(left) > 0 {
		c.listed = left
	}
}

// checkTopics reports a deletion even to a consumer that is not fetching the topic.
func (c *Consumer) checkTopics() {
	if c.cfg.SkipDeleted && c.followTopics() {
		return
	}
	if i := slices.IndexFunc(c.listed, c.deleted); i >= 0 {
		c.fail(fmt.Errorf("%s: %w", c.listed[i].Name, topic.ErrTopicDeleted))
	}
}

// followTopics adapts the consumer to the topics that exist, and reports whether any do.
// A member's list is fixed, so it rejoins to add one.
func (c *Consumer) followTopics() bool {
	var active []metastore.Topic
	var absent []string
	added := false
	for _, name := range c.cfg.Topics {
		switch t, err := c.service.env.Meta.Topic(name); {
		case err != nil && !isDeleted(err):
			return true // the metadata are unavailable
		case err == nil && t.State == metastore.TopicActive:
			active = append(active, t)
			added = added || !hasTopic(c.listed, &t)
		default:
			if absent = append(absent, name); !slices.Contains(c.absent, name) {
				c.log.Warn("consumer skips a topic that is deleted or does not exist", zap.String("topic", name))
			}
		}
	}
	c.absent = absent

	c.mu.Lock()
	defer c.mu.Unlock()
	if added {
		c.listed = active
		c.mu.leaving = true
	}

	for _, k := range c.mu.claims {
		if added {
			c.revokeLocked(k)
			k.stopFetching()
		} else if k.stream == nil && hasTopic(active, k.topic) {
			c.updateStreamLocked(k) // it may have been undeleted
		}
	}
	return len(active) > 0
}
