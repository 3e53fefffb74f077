package group

import (
	"context"
	"errors"
	"time"

	"github.com/stelelog/stele/topic/internal/broker"
	"github.com/stelelog/stele/topic/internal/groupstate"
)

// externalAttempt bounds one attempt of a broker's request.
const externalAttempt = 3 * time.Second

func init() {
	broker.CallGroup = func(ctx context.Context, service any, r groupstate.Request) (groupstate.Response, error) {
		s := service.(*Service)
		c, err := s.client(ctx, r.Group, r.Op == groupstate.OpHold || r.Op == groupstate.OpOverwrite)
		if errors.Is(err, ErrNotFound) && r.Op == groupstate.OpDescribe {
			return groupstate.Response{}, nil
		} else if err != nil {
			return groupstate.Response{}, err
		}
		c.timeout = min(externalAttempt, s.env.CallTimeout)
		r.Member.Node, r.Member.Process = s.env.Node, s.process
		return c.call(ctx, r)
	}
}
