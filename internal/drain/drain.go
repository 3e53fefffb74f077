// Package drain stops a loop that calls handlers without interrupting the calls in progress.
package drain

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
)

// ErrHeld is the error of a call that a Gate did not admit. It says nothing about the call's record.
var ErrHeld = fmt.Errorf("the worker is stopping: %w", context.Canceled)

// A Gate admits calls of handlers. It is safe for concurrent use.
type Gate struct {
	stop   context.Context
	cancel context.CancelCauseFunc

	mu      sync.Mutex
	running int
}

// Run calls loop, which must call its handlers through the gate. Once stop has ended, no more calls
// begin. The loop's context ends when none is running any more, after grace, or at a [Limit] of stop.
func Run(stop context.Context, grace time.Duration, loop func(context.Context, *Gate) error) error {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(stop))
	defer cancel(nil)

	g := &Gate{stop: stop, cancel: cancel}
	defer context.AfterFunc(stop, func() {
		g.add(0)

		allowed, release := Allowed(stop)
		defer release()
		_ = clock.Sleep(ctx, grace, allowed.Done())
		cancel(context.Cause(allowed))
	})()
	return loop(ctx, g)
}

// Call calls handler and returns its error. If the loop is stopping, it instead waits for ctx,
// which must derive from the loop's context, and returns ErrHeld.
func (g *Gate) Call(ctx context.Context, handler func() error) error {
	if !g.add(1) {
		<-ctx.Done()
		return ErrHeld
	}
	defer g.add(-1)
	return handler()
}

// add changes the number of running calls and reports whether the loop goes on. The number does not
// rise once it is stopping.
func (g *Gate) add(n int) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	open := g.stop.Err() == nil
	if open || n < 0 {
		g.running += n
	}
	if !open && g.running == 0 {
		g.cancel(nil)
	}
	return open
}
