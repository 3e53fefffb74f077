package group

import (
	"context"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/feature/group/groupstate"
)

// externalAttempt bounds one attempt of a broker's request.
const externalAttempt = 3 * time.Second

// Call sends a request to a group's coordinator, and repeats it until it is answered or ctx ends.
func (s *Service) Call(ctx context.Context, r groupstate.Request) (groupstate.Response, error) {
	c, err := s.client(ctx, r.Group, creates(r.Op))
	if errors.Is(err, ErrNotFound) && r.Op.IsQuery() && r.Op != groupstate.OpHeartbeat {
		return groupstate.Response{}, nil
	} else if err != nil {
		return groupstate.Response{}, err
	}
	c.timeout = min(externalAttempt, s.env.CallTimeout)
	r.Member.Node = s.env.Node
	r.Member.Process = s.process
	return c.call(ctx, r)
}

// creates reports whether a broker's request may create a group.
func creates(op groupstate.Op) bool {
	return op == groupstate.OpHold || op == groupstate.OpPublish || op == groupstate.OpOverwrite || op == groupstate.OpStore
}
