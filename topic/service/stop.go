package service

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/drain"
	"github.com/stelelog/stele/raftlog"
)

const (
	// stopGrace is how long Stop waits after its context has ended. Even an idle worker needs a moment to return.
	stopGrace = 250 * time.Millisecond
	// idleStopLimit bounds Stop's wait for the library's own work. The longest is that of a consumer
	// that tries to commit and to leave its group without a majority.
	idleStopLimit = 10 * time.Second
)

// Stop ends the workers' contexts and waits for them. Handlers given to Work and Consume first get
// Config.Drain to finish. Stop then closes the service's producer. It does not close the node, and may
// be repeated. If ctx or the context of [Start] derives from that of a lease, the end of that lease ends the
// drain at once.
//
// Stop gives up 250 ms after ctx has ended, with an error that names the workers that still run. If ctx
// was canceled and none of the application's functions is running, it waits for up to 10 seconds instead.
// An idle service therefore also stops with a context that has already ended.
//
// If ctx ends before the workers have returned, the producer stays open, so that [stele.Node.Shutdown] can
// deliver its records. Stop then waits another 250 ms for them, and returns an error if some are still pending.
func (s *Service) Stop(ctx context.Context) error {
	s.endLifetime()
	go s.limitDrain(ctx) // the drain can outlast this call
	s.awaitWorkers(ctx)

	s.mu.Lock()
	running := slices.Sorted(maps.Keys(s.running))
	s.mu.Unlock()
	if len(running) > 0 {
		return fmt.Errorf("service: workers %q have not stopped: %w", running, raftlog.UnknownCause(ctx))
	}

	<-s.stopped

	// Closing the producer with an ended context would discard its records.
	if ctx.Err() != nil {
		flushed, lost := s.producer.flushWithin(stopGrace)
		if !flushed {
			return fmt.Errorf("service: the producer still has pending records: %w", raftlog.UnknownCause(ctx))
		}
		return lost
	}
	return s.producer.close(ctx)
}

// UntilStop returns a copy of ctx that is also canceled when the service begins to stop. Use it for
// an endless response, such as an event stream, which would otherwise delay the stop by all of -drain:
//
//	ctx, cancel := s.UntilStop(r.Context())
//	defer cancel()
//
// Under [Main] and [Run], the context is canceled after -stop-delay and -stop-wait, when the service
// stops accepting requests. The handler can then still write, and use the node. After [Start], it is
// canceled when Stop is called or the node is closed. The caller must call cancel.
func (s *Service) UntilStop(ctx context.Context) (_ context.Context, cancel context.CancelFunc) {
	ctx, end := context.WithCancel(ctx)
	release := context.AfterFunc(s.streams, end)
	return ctx, func() {
		release()
		end()
	}
}

// limitDrain ends the handlers' drain when a lease of ctx ends. It returns then, or when all workers have.
func (s *Service) limitDrain(ctx context.Context) {
	allowed, release := drain.Allowed(ctx)
	defer release()

	select {
	case <-allowed.Done():
		s.endDrain(context.Cause(allowed))
	case <-s.stopped:
	}
}

// awaitWorkers returns when all workers have returned, or when Stop must give up.
func (s *Service) awaitWorkers(ctx context.Context) {
	select {
	case <-s.stopped:
		return
	case <-ctx.Done():
	}

	for range idleStopLimit / stopGrace {
		select {
		case <-s.stopped:
			return
		case <-time.After(stopGrace):
		}

		// The application may never return, and a caller with a deadline has no more time to give.
		if s.appCalls.Load() > 0 || errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return
		}
	}
}

// endWithNode runs for the service's lifetime, and ends it if the node is closed. The workers would
// otherwise fail and restart for ever. It waits for the end of Close, which a worker may call with its own context.
func (s *Service) endWithNode() {
	select {
	case <-s.Node.Internals().Stopped:
		s.endLifetime()
	case <-s.lifetime.Done():
	}

	s.workers.Wait()
	s.transactors.close()
	close(s.stopped)
}

// endLifetime holds the lock so that add starts no worker afterwards.
func (s *Service) endLifetime() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stop()
}
