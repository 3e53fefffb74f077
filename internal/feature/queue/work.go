package queue

import (
	"cmp"
	"context"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/drain"
	"github.com/stelelog/stele/internal/feature/queue/job"
	"github.com/stelelog/stele/internal/invalid"
)

// Work implements stele.Queue.Work.
func (q *Queue) Work(ctx context.Context, cfg WorkConfig, handle func(context.Context, Message) error) error {
	workers := cmp.Or(cfg.Workers, 1)
	grace := cmp.Or(cfg.Drain, job.DefaultDrain)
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
