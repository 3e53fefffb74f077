package archiving

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/storage"
)

// A Save is a client's request for a point, before it removes records of a topic in a way that no hold
// delays.
type Save struct {
	Topic   storage.Incarnation
	Deletes bool // the topic; otherwise the client changes its retention
}

// Classify reports to n what a client needs for a request of Method.
func Classify(n *permit.Needs, request []byte) {
	switch s, ok := DecodeSave(request); {
	case !ok:
		n.MembersOnly()
	case s.Deletes:
		n.Delete(s.Topic)
	default:
		n.Alter(s.Topic)
	}
}

type deadlineKey struct{}

// WithDeadline tells [Patience] of a caller's deadline that does not end the context.
func WithDeadline(ctx context.Context, deadline time.Time) context.Context {
	return context.WithValue(ctx, deadlineKey{}, deadline)
}

// Patience returns how long a removal may wait for a point: at most limit, and a third of the caller's time.
// A caller with less than a second needs all of it.
func Patience(ctx context.Context, limit time.Duration) time.Duration {
	deadline, ok := ctx.Value(deadlineKey{}).(time.Time)
	if !ok {
		deadline, ok = ctx.Deadline()
	}
	if !ok {
		return limit
	}
	left := time.Until(deadline)
	if left < time.Second {
		return 0
	}
	return min(limit, left/3)
}
