package queue

import (
	"cmp"
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/drain"
	"github.com/stelelog/stele/internal/engine/machine/queuestate"
	"github.com/stelelog/stele/internal/invalid"
)

// WorkConfig configures [Queue.Work]. The zero value is valid.
type WorkConfig struct {
	// Workers is the number of messages handled at a time, from 1 to 100,000. The default is 1.
	Workers int
	// Drain is how long running handlers may continue after the context has ended, from 1 ms to
	// 7 days. The default is 10 seconds.
	Drain time.Duration
	// Prefetch is how many messages may be leased in addition to Workers, from 0 to 4,096. Handlers then
	// wait neither for leases nor for acknowledgements, which speeds up jobs that take less than 25 ms.
	// Only such jobs make the number grow towards this limit. With 0, the default, each worker leases
	// at most one message ahead, as in [Queue.Run], and the next paragraph does not apply.
	//
	// A message that finds no free handler within 100 ms, or when Work stops, returns to the queue without
	// using an attempt. Until then it can start even after Pause or Cancel. If the node crashes, each
	// leased message uses an attempt, although no handler may have seen it.
	Prefetch int
}

const defaultDrain = 10 * time.Second

// Validate returns a *metastore.InvalidError if a field is out of its range.
func (c WorkConfig) Validate() error {
	if c.Workers < 0 || c.Workers > 100_000 {
		return invalid.Field("WorkConfig.Workers", c.Workers, "1 to 100000")
	}
	if c.Prefetch < 0 || c.Prefetch > queuestate.MaxUnsettled {
		return invalid.Field("WorkConfig.Prefetch", c.Prefetch, "0 to 4096")
	}
	return checkWait("WorkConfig.Drain", cmp.Or(c.Drain, defaultDrain), time.Millisecond)
}

// Work runs several workers, each as [Queue.Run] does, and stops them gently. When ctx ends, it
// takes no more messages, and the contexts of running handlers last for another cfg.Drain. It
// returns once those have finished and their results are stored.
//
// It returns nil if it stopped because ctx ended. Otherwise it stops all workers in the same way
// and returns the first error of Run. An invalid cfg gives a *metastore.InvalidError.
func (q *Queue) Work(ctx context.Context, cfg WorkConfig, handle func(context.Context, Message) error) error {
	workers := cmp.Or(cfg.Workers, 1)
	grace := cmp.Or(cfg.Drain, defaultDrain)
	switch err := cfg.Validate(); {
	case err != nil:
		return err
	case handle == nil:
		return invalid.Field("handle", "<nil>", "a function")
	case ctx == nil:
		return q.service.check(ctx)
	}

	all, stop := errgroup.WithContext(ctx)
	var prefetch *prefetcher
	start := func() {
		if stop.Err() != nil {
			return // it could lease a message before it notices
		}
		all.Go(func() error {
			return drain.Run(stop, grace, func(ctx context.Context, gate *drain.Gate) error {
				err := q.run(ctx, func(ctx context.Context, m Message) error {
					return gate.Call(ctx, func() error {
						return q.service.handler.DoApart(func() error { return handle(ctx, m) })
					})
				}, prefetch)
				if ctx.Err() != nil {
					return nil
				}
				return err
			})
		})
	}
	if cfg.Prefetch > 0 {
		prefetch = newPrefetcher(workers, cfg.Prefetch, start)
		defer q.awaitAbandoned() // closing the node now could cost many messages an attempt
	}

	for range workers {
		start()
	}
	return all.Wait()
}
