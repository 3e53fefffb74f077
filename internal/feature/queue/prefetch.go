package queue

import (
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// maxPrefetchWait is how long a prefetched message waits for a handler before it is released.
	maxPrefetchWait = 100 * time.Millisecond
	// quickJob is the time, from its arrival, within which a message must be handled for prefetching to grow.
	quickJob = maxPrefetchWait / 4
)

// errHandlersBusy is the result of a prefetched message that no handler was free for.
var errHandlersBusy = errors.New("all handlers are busy")

// A prefetcher implements WorkConfig.Prefetch. It runs more workers than may call the handler at once.
// Each holds one message as usual, so extending, settling and stopping need no rules of their own.
//
// Each quick job adds a worker. Once a message has waited for maxPrefetchWait, all extra workers end,
// also the idle ones, which would otherwise lease that message again.
//
// It is safe for concurrent use. A nil prefetcher ends no worker.
type prefetcher struct {
	handlers chan struct{} // holds a token for each call of the handler
	limit    int           // of workers
	start    func()        // starts a worker

	mu      sync.Mutex
	workers int
	target  int            // from cap(handlers) to limit
	shrunk  chan time.Time // closed and replaced when target falls
}

func newPrefetcher(handlers, prefetch int, start func()) *prefetcher {
	return &prefetcher{
		handlers: make(chan struct{}, handlers),
		limit:    handlers + prefetch,
		start:    start,
		workers:  handlers,
		target:   handlers,
		shrunk:   make(chan time.Time),
	}
}

// keep reports whether a worker without a message goes on. If so, it must call keep again once recheck is closed.
func (p *prefetcher) keep() (recheck <-chan time.Time, ok bool) {
	if p == nil {
		return nil, true
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.workers > p.target {
		p.workers--
		return nil, false
	}
	return p.shrunk, true
}

// surplus reports whether a worker should end instead of leasing its next message.
func (p *prefetcher) surplus() bool {
	if p == nil {
		return false
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	return p.workers > p.target
}

// acquire waits until the handler may be called. Unless it returns false, the caller must call release afterwards.
func (p *prefetcher) acquire(ctx context.Context) bool {
	select {
	case p.handlers <- struct{}{}:
		return true
	default:
	}

	timer := time.NewTimer(maxPrefetchWait)
	defer timer.Stop()
	select {
	case p.handlers <- struct{}{}:
		return true
	case <-timer.C:
		p.shrink()
	case <-ctx.Done():
	}
	return false
}

// release ends the call of the handler for a message that arrived at a monotonic time.
func (p *prefetcher) release(arrived time.Time) {
	<-p.handlers
	if time.Since(arrived) < quickJob {
		p.grow()
	}
}

func (p *prefetcher) grow() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.target = min(p.target+1, p.limit)
	if p.workers < p.target {
		p.workers++
		p.start()
	}
}

func (p *prefetcher) shrink() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.target = cap(p.handlers)
	close(p.shrunk)
	p.shrunk = make(chan time.Time)
}
