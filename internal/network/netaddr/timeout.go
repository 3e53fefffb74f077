package netaddr

import (
	"context"
	"sync/atomic"
	"time"
)

// defaultCallTimeout is transport.DefaultCallTimeout. That package imports this one.
const defaultCallTimeout = 10 * time.Second

// AllowCall keeps a transport from ending a call before the caller's own timeout does. A transport applies its
// default to a context without a deadline, and a timer that cancels the context sets none.
//
// The result has a deadline, which moves when a call makes progress. It has no timer, so the caller must end ctx itself.
// Use the result only to call the transport. Admission and retries take a deadline for the wish of the host.
func AllowCall(ctx context.Context, timeout time.Duration) context.Context {
	if _, ok := ctx.Deadline(); ok {
		return ctx
	}

	a := &allowance{
		Context: ctx,
		began:   time.Now(),
		timeout: defaultCallTimeout,
	}
	if timeout > defaultCallTimeout {
		// The caller's timer must fire first, since its error says more. A handler's deadline may be a second early.
		a.timeout = timeout + time.Second
	}
	return a
}

type allowance struct {
	context.Context
	began   time.Time
	timeout time.Duration
	moved   atomic.Int64 // the nanoseconds from began to the latest progress
}

func (a *allowance) Deadline() (time.Time, bool) {
	return a.began.Add(time.Duration(a.moved.Load()) + a.timeout), true
}

func (a *allowance) note(Progress)           { a.moved.Store(int64(time.Since(a.began))) }
func (a *allowance) parent() context.Context { return a.Context }
func (a *allowance) Value(key any) any       { return listenerValue(a, key) }
