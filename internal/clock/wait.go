package clock

import (
	"context"
	"time"
)

// CancelAfter returns a context that is cancelled after d, with the cause context.DeadlineExceeded.
// Unlike context.WithTimeout, it sets no deadline. Admission and retries treat a deadline as the
// caller's own patience, so Stele's timeouts must not look like one.
func CancelAfter(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(d, func() { cancel(context.DeadlineExceeded) })
	return ctx, func() {
		timer.Stop()
		cancel(context.Canceled)
	}
}

// Sleep waits for d or until wake, if not nil, is ready. If ctx ends first, it
// returns the cause.
func Sleep(ctx context.Context, d time.Duration, wake <-chan struct{}) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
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
func Loop(ctx context.Context, start <-chan struct{}, pass func() Wake) {
	if start != nil {
		Wake{On: start}.wait(ctx)
	}
	for ctx.Err() == nil {
		pass().wait(ctx)
	}
}

func (w Wake) wait(ctx context.Context) {
	var expired <-chan time.Time
	if w.After > 0 {
		timer := time.NewTimer(w.After)
		defer timer.Stop()
		expired = timer.C
	}
	select {
	case <-expired:
	case <-w.On:
	case <-w.Or:
	case <-ctx.Done():
	}
}
