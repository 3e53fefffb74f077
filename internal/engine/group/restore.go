package group

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/engine/machine/groupstate"
	"github.com/stelelog/stele/internal/since"
)

// Restore stores the positions of a group without members, in one command. Given no
// topics, it only checks that there are no members.
func (s *Service) Restore(ctx context.Context, group string, topics []groupstate.Topic) (err error) {
	defer func() { err = wrap(err, "restore", group) }()
	c, err := s.client(ctx, group, len(topics) > 0)
	switch {
	case errors.Is(err, ErrNotFound):
		return nil
	case err != nil:
		return err
	case len(topics) > 0:
		op := groupstate.OpRestore
		if err := s.env.Meta.Require(since.GroupMetadata); err != nil {
			if op = groupstate.OpReset; len(topics) > op.MaxTopics() { // the caller has ruled out metadata
				return err
			}
		}
		return c.update(ctx, func(g *groupstate.Group) (groupstate.Request, error) {
			return groupstate.Request{Op: op, Topics: topics}, s.evictCrashed(ctx, c, g)
		})
	}

	// Without topics, only check that the group could be restored.
	g, err := c.describe(ctx)
	if err == nil && g != nil && len(g.Members) > 0 {
		if err = s.evictCrashed(ctx, c, g); err == nil {
			g, err = c.describe(ctx)
		}
	}
	if g != nil && len(g.Members) > 0 && err == nil {
		return ErrActive
	}
	return err
}
