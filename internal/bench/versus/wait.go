package main

import (
	"context"
	"fmt"
	"time"
)

// sleep waits for d or until ctx ends.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// poll calls done at an interval until it returns true or ctx ends.
func poll(ctx context.Context, interval time.Duration, done func() bool) error {
	for !done() {
		if err := sleep(ctx, interval); err != nil {
			return err
		}
	}
	return nil
}

// retry calls try, with a timeout for each attempt, until it succeeds or ctx ends.
func retry(ctx context.Context, timeout time.Duration, try func(context.Context) error) error {
	var last error
	err := poll(ctx, time.Millisecond, func() bool {
		last = within(ctx, timeout, try)
		return last == nil
	})
	if err != nil {
		return fmt.Errorf("%w (last attempt: %v)", err, last)
	}
	return nil
}

// within calls f with a timeout.
func within(ctx context.Context, timeout time.Duration, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return f(ctx)
}
