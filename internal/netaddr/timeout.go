package netaddr

import (
	"context"
	"time"
)

// defaultCallTimeout is transport.DefaultCallTimeout. That package imports this one.
const defaultCallTimeout = 10 * time.Second

// AllowCall keeps a transport from ending a call before the caller's own timeout does. A transport applies its
// default to a context without a deadline, and a timer that cancels the context sets none.
//
// Use the result only to call the transport. Admission and retries take a deadline for the wish of the host.
func AllowCall(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok || timeout <= defaultCallTimeout {
		return ctx, func() {}
	}

	// The caller's timer must fire first, since its error says more. A handler's deadline may be a second early.
	return context.WithTimeout(ctx, timeout+time.Second)
}
