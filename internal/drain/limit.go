package drain

import (
	"context"
	"slices"
)

// The cause of a context cannot say that a lease was lost after the context had ended for another reason. So the
// limits of a drain travel as a value of the context that stops it.

type limitsKey struct{}

func limitsOf(ctx context.Context) []context.Context {
	limits, _ := ctx.Value(limitsKey{}).([]context.Context)
	return limits
}

// Limit returns a copy of ctx whose drains end no later than limit. The earlier limits of ctx still apply.
func Limit(ctx, limit context.Context) context.Context {
	return context.WithValue(ctx, limitsKey{}, append(slices.Clip(limitsOf(ctx)), limit))
}

// Allowed returns a context that does not end with ctx, but with the first of its limits, and with that limit's
// cause. It has the values of ctx. The caller must call release.
func Allowed(ctx context.Context) (_ context.Context, release context.CancelFunc) {
	allowed, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	for _, limit := range limitsOf(ctx) {
		unbind := context.AfterFunc(limit, func() { cancel(context.Cause(limit)) })
		context.AfterFunc(allowed, func() { unbind() })
	}
	return allowed, func() { cancel(nil) }
}
