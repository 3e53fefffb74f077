package clock

import (
	"context"
	"time"
)

// WithTimeout returns a context that is cancelled after d on c, with the cause
// context.DeadlineExceeded.
func WithTimeout(ctx context.Context, c Clock, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := c.AfterFunc(d, func() { cancel(context.DeadlineExceeded) })
	return ctx, func() {
		timer.Stop()
		cancel(context.Canceled)
	}
}

// Sleep waits for d or until wake, if not nil, is ready. If ctx ends first, it
// returns the cause.
func Sleep(ctx context.Context, c Clock, d time.Duration, wake <-chan struct{}) error {
	timer := c.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C():
	case <-wake:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	return nil
}

// Wake lists the events that start the next pass of a Loop. Zero fields are ignored.
type Wake struct {
	After  time.Duration
	On, Or <-chan struct{}
}

// Loop waits for start, if not nil, and then calls pass repeatedly until ctx ends.
// Between calls it waits for the first of the events that pass returned.
func Loop(ctx context.Context, c Clock, start <-chan struct{}, pass func() Wake) {
	if start != nil {
		Wake{On: start}.wait(ctx, c)
	}
	for ctx.Err() == nil {
		pass().wait(ctx, c)
	}
}

func (w Wake) wait(ctx context.Context, c Clock) {
	var expired <-chan time.Time
	if w.After > 0 {
		timer := c.NewTimer(w.After)
		defer timer.Stop()
		expired = timer.C()
	}
	select {
	case <-expired:
	case <-w.On:
	case <-w.Or:
	case <-ctx.Done():
	}
}
