package metastore

import (
	"context"
	"errors"
)

// Programs repeat their setup at each start. The leader responds to a command of that kind without a log entry if
// it would change nothing, so that a program also starts on a full disk.

// A repeatedCommand is a command whose result can be known without applying it.
type repeatedCommand interface {
	// redundant reports whether the command would leave the local state as it is. If so, it returns the
	// command's error.
	redundant(*Store) (bool, error)
}

// skipRedundant returns the response to an encoded command, if a linearizable read shows that it changes nothing.
func (s *Store) skipRedundant(ctx context.Context, data []byte) (_ proposeResponse, skipped bool) {
	if rulesOf(data).disk != needsSpace {
		return proposeResponse{}, false
	}
	decoded, err := decodeCommand(data, s.config.Newest)
	if err != nil {
		return proposeResponse{}, false
	}
	c, ok := decoded.(repeatedCommand)
	if !ok {
		return proposeResponse{}, false
	}

	// A command that changes something does not pay for the read.
	if redundant, _ := c.redundant(s); !redundant {
		return proposeResponse{}, false
	}

	// This node may no longer lead, or not have applied all that it has committed.
	index, err := s.group.ReadIndex(ctx)
	if err != nil || s.waitApplied(ctx, index) != nil {
		return proposeResponse{}, false
	}

	// The index makes the caller's node catch up, as that of an entry would.
	redundant, result := c.redundant(s)
	return proposeResponse{index: index, err: result}, redundant
}

func (c createTopic) redundant(s *Store) (bool, error) {
	if t := s.lookup(c.Name); t == nil || t.State != TopicActive {
		return false, nil
	}

	// A retry of the command that has created a topic gets another result.
	_, err := s.TopicByIncarnation(c.Incarnation)
	return errors.Is(err, ErrTopicNotFound), named(ErrTopicExists, c.Name)
}

func (c attach) redundant(s *Store) (bool, error) {
	parent, parentErr := s.TopicByIncarnation(c.Parent)
	child, childErr := s.TopicByIncarnation(c.Child)
	if parentErr != nil || childErr != nil || parent.State != TopicActive || child.State != TopicActive {
		return false, nil
	}

	a, attached := child.links.inbound(c.Child)
	return attached && a.Parent == c.Parent && a.Delay == c.Delay && !a.restored, nil
}

// redundant overrides that of the embedded attach, whose rules differ.
func (restoreAttachment) redundant(*Store) (bool, error) { return false, nil }
