// Package send runs the streams in which a node copies stored records to partitions:
// transaction output, ingress, fan-out and dead letters.
//
// Each stream has its own goroutine and one request in flight. Streams wait only for the
// memory budget of their destination topic, so an unavailable topic delays no other.
// Within a topic, small requests need no budget, and a request without a response stops
// counting after a tenth of its timeout. A topic's large requests therefore hold at most
// eleven times its budget.
//
// A stream merges fewer batches while its requests are slow, so that a backlog does not fill the
// queues of a thin link or a slow disk.
//
// The node has a budget too, which nothing waits for. While it is used up, each topic
// starts one large request at a time.
package send

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/overload"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/network/msglimit"
	"github.com/stelelog/stele/internal/network/netaddr"
)

const (
	// SmallRequest is the size in bytes up to which a request needs no budget.
	SmallRequest = 16 << 10
	// largeRequest is the size up to which batches are merged while there is budget.
	largeRequest = 1 << 20

	// nodeBudgets is the node's limit of bytes in flight, as a multiple of a topic's. One topic
	// cannot use it up.
	nodeBudgets = 12

	// maxReads bounds the concurrent calls of Source.Next, whose results are not yet
	// charged to a budget.
	maxReads = 8

	minPause = 5 * time.Millisecond
	maxPause = time.Second
	// A stream warns after warnAfter consecutive failures, at most once per warnEvery.
	warnAfter = 10
	warnEvery = time.Minute
)

// A Source yields the requests of one stream.
type Source interface {
	// Next prepares the next request from at most maxBytes of batches, or from one batch
	// that is larger. It must not call other nodes. The request may be dropped unsent, so
	// Next must not advance the stream.
	Next(maxBytes int) (Request, error)
}

// A Request is the next step of a stream. The zero Request ends the stream.
type Request struct {
	// Send makes one attempt and records its result. Its context has a timeout.
	Send func(context.Context) error
	// Bytes is the memory that Send holds.
	Bytes int
	// Wait, if not nil, is called after a successful Send, or in its place. It returns
	// when Next should be called again.
	Wait func(context.Context)
}

// A Stream describes a flow of batches to one partition.
type Stream struct {
	Source Source
	// Topic names the destination, and selects the budget.
	Topic string
	// What describes the records. If it is set, attempts that keep failing are listed as a problem.
	What string
	// Problem, if not nil, replaces the kind of that problem, and Subject its subject.
	Problem *problem.Kind
	Subject problem.Subject
	// Logger receives a warning when attempts keep failing.
	Logger *zap.Logger
	// Failures, if not nil, counts failed attempts.
	Failures *atomic.Uint64
}

// A Sender runs the streams of a node. It is safe for concurrent use.
type Sender struct {
	// Problems may be nil. Set it before the first stream runs.
	Problems *problem.List
	// Limit is that of the node's transport. Set it before the first stream runs.
	Limit msglimit.Limit
	// Demand is for the sources of streams to consult.
	Demand Demand

	timeout time.Duration
	reads   chan struct{}

	mu       sync.Mutex
	limit    int // bytes per topic
	budgets  map[string]*budget
	inFlight int64 // bytes charged to the node's budget
}

// New returns a Sender whose attempts end after timeout without progress.
func New(timeout time.Duration) *Sender {
	return &Sender{
		timeout: timeout,
		reads:   make(chan struct{}, maxReads),
		limit:   8 << 20,
		budgets: map[string]*budget{},
	}
}

// SetBudget sets the bytes in flight per destination topic, for topics without running
// streams. The default is 8 MiB and the minimum 1 MiB. A larger request is sent alone.
func (s *Sender) SetBudget(bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.limit = max(bytes, largeRequest)
}

// Run sends a stream's requests, retrying failures, until the stream or ctx ends.
func (s *Sender) Run(ctx context.Context, stream Stream) {
	b := s.open(stream.Topic)
	defer s.close(stream.Topic, b)

	if stream.Problem == nil {
		stream.Problem = problem.DeliveryFailing
		stream.Subject = problem.Subject{Topic: stream.Topic}
	}

	failing := s.Problems.Track(stream.Problem)
	failures := 0
	reset := func() {
		if failures > 0 {
			failures = 0
			failing.End()
		}
	}
	defer reset()

	size := overload.ByteLimit{
		Bytes: largeRequest / 4,
		Min:   2 * SmallRequest,
		Max:   largeRequest,
	}
	for ctx.Err() == nil {
		r, err := s.attempt(ctx, b, stream.Source, &size, failures == 0)
		switch {
		case ctx.Err() != nil:
		case err != nil:
			if stream.Failures != nil {
				stream.Failures.Add(1)
			}
			if stream.What != "" {
				failing.Fail(stream.Subject, fmt.Errorf("%s: %w", stream.What, err))
			}

			if failures = min(failures+1, warnAfter); failures == warnAfter && b.warningDue(time.Now()) {
				stream.Logger.Warn("cannot deliver records; retrying", zap.String("destination", stream.Topic), zap.Error(err))
			}
			_ = clock.Sleep(ctx, backoff.Nth(failures, minPause, maxPause), nil) // the loop checks ctx
		case r.Send == nil && r.Wait == nil:
			return
		default:
			if r.Bytes > 0 || r.Send == nil { // an empty request does not show that batches arrive
				reset()
			}
			if wait := r.Wait; wait != nil {
				r = Request{} // free the batch
				wait(ctx)
			}
		}
	}
}

// attempt prepares and sends one request. If merge is set, it may be as large as size allows.
func (s *Sender) attempt(ctx context.Context, b *budget, source Source, size *overload.ByteLimit, merge bool) (Request, error) {
	g := grant{budget: b}
	defer g.release()

	maxBytes := SmallRequest
	if merge && g.resize(size.Bytes) {
		maxBytes = size.Bytes
	}

	r, err := s.next(source, maxBytes)
	for err == nil && r.Bytes > SmallRequest {
		need := r.Bytes
		if s.reserve(need) {
			if g.resize(need) {
				defer s.unreserve(need)
				defer time.AfterFunc(s.timeout/10, g.release).Stop()
				break
			}
			s.unreserve(need)
		} else if need = int(b.limit); g.resize(need) {
			break
		}

		// Free the batch while waiting. Holding part of the budget could deadlock.
		r = Request{}
		if err = g.acquire(ctx, need); err == nil {
			r, err = s.next(source, min(need, maxBytes))
		}
	}
	if err != nil || r.Send == nil {
		return r, err
	}

	if r.Bytes <= SmallRequest {
		g.release()
	}

	ctx, cancel := netaddr.CancelStalled(ctx, s.timeout)
	defer cancel()

	began := time.Now()
	if err := r.Send(ctx); err != nil || r.Bytes == 0 {
		return r, err
	}

	now := time.Now()
	size.Observe(overload.Sample{
		Size: float64(r.Bytes),
		Load: float64(r.Bytes),
		Took: now.Sub(began),
	}, now)
	return r, nil
}

func (s *Sender) next(source Source, maxBytes int) (Request, error) {
	s.reads <- struct{}{}
	defer func() { <-s.reads }()
	return source.Next(s.Limit.Half(maxBytes))
}

// A Group runs a stream for each key that has records to send, and no goroutine otherwise.
type Group[K comparable] struct {
	Life   context.Context
	Sender *Sender
	// Go starts a goroutine, or returns false if the node is closed.
	Go func(func()) bool
	// Open returns the stream of a key.
	Open func(K) Stream

	mu    sync.Mutex
	woken map[K]bool // has an element for each goroutine
}

// Wake reports that a key has new records.
func (g *Group[K]) Wake(key K) {
	g.mu.Lock()
	if g.woken == nil {
		g.woken = map[K]bool{}
	}
	_, running := g.woken[key]
	g.woken[key] = running
	g.mu.Unlock()
	if !running {
		g.Go(func() {
			for again := true; again; again = g.rewoken(key) {
				g.Sender.Run(g.Life, g.Open(key))
			}
		})
	}
}

// rewoken reports whether Wake was called while a key's stream ran. If not, it forgets
// the key.
func (g *Group[K]) rewoken(key K) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.woken[key] && g.Life.Err() == nil {
		g.woken[key] = false
		return true
	}
	delete(g.woken, key)
	return false
}
