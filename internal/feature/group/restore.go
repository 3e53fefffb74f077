package group

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/feature/group/groupstate"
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
		return c.update(ctx, func(g *groupstate.Group) (groupstate.Request, error) {
			return groupstate.Request{Op: groupstate.OpRestore, Topics: topics}, s.evictCrashed(ctx, c, g)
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
