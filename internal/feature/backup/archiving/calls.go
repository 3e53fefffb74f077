package archiving

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	// Method carries all requests of this package.
	Method = "topic.archive"
	// LongPoll bounds how long a node waits before it responds that it is not done yet.
	LongPoll = time.Second
	// callAllTimeout is how long a request to many nodes waits for the slowest.
	callAllTimeout = 500 * time.Millisecond
)

// ErrNotWriter reports that a node is not the writer of a claim, or wants to be replaced.
var ErrNotWriter = raftlog.Retry(errors.New("archive: the node does not write the archive"))

// A Ticket is a request for a point that begins after the request.
type Ticket struct {
	Claim uint64
	Round uint64 // the writer's first round that satisfies it; 0 until the writer has set it
	Done  bool
}

// A Writer is the part of a node that writes points while it has the claim.
type Writer interface {
	// Healthy reports whether the node writes under a claim, and need not be replaced.
	Healthy(claim uint64) bool
	// Await sets t.Round if it is 0, and waits for that round until ctx ends. It returns ErrNotWriter
	// for another claim.
	Await(ctx context.Context, t Ticket) (Ticket, error)
	// Resign stops archiving from this node, and waits until it has released its claim or ctx ends.
	Resign(ctx context.Context)
}

// ServeWriter registers the node's Writer until withdraw is called. It returns false if the node
// already has one.
func (m *Member) ServeWriter(w Writer) (withdraw func(), ok bool) {
	m.hadWriter.Store(true)
	return func() { m.writer.CompareAndSwap(&w, nil) }, m.writer.CompareAndSwap(nil, &w)
}

// HasWriter reports whether the node has a Writer.
func (m *Member) HasWriter() bool { return m.writer.Load() != nil }

// HasHadWriter reports whether the node has a Writer, or has had one since it started.
func (m *Member) HasHadWriter() bool { return m.hadWriter.Load() }

// Writer returns the node's Writer, or nil.
func (m *Member) Writer() Writer {
	if w := m.writer.Load(); w != nil {
		return *w
	}
	return nil
}

// ServeFlush registers the function that waits until the node's ingress is delivered.
func (m *Member) ServeFlush(flush func(context.Context) error) { m.flush.Store(&flush) }

// Flush makes one attempt to wait until a node's ingress is delivered.
func (m *Member) Flush(ctx context.Context, node storage.NodeID) error {
	_, err := m.call(ctx, node, newRequest(opFlush))
	return err
}

// Ping returns nil if the writer of s is healthy.
func (m *Member) Ping(ctx context.Context, s State) error {
	_, err := m.call(ctx, s.Writer, Ticket{Claim: s.Claim}.append(newRequest(opPing)))
	return err
}

// Await makes one call of Writer.Await on the current writer. A ticket of another claim starts over.
func (m *Member) Await(ctx context.Context, s State, t Ticket) (Ticket, error) {
	if t.Claim != s.Claim {
		t = Ticket{Claim: s.Claim}
	}
	response, err := m.call(ctx, s.Writer, t.append(newRequest(opAwait)))
	if err != nil {
		return t, err
	}

	d := newDecoder(response)
	next := readTicket(d)
	if d.End() == nil {
		return next, nil
	}
	return t, d.Err()
}

func (m *Member) call(ctx context.Context, node storage.NodeID, request []byte) ([]byte, error) {
	if node == m.Env.Node {
		return m.Serve(ctx, request)
	}
	return m.Env.Peers.Call(ctx, node, Method, request)
}

// callEach sends requests concurrently, and returns either a response or an error for each.
func (m *Member) callEach(
	ctx context.Context,
	timeout time.Duration,
	requests map[storage.NodeID][]byte,
) (responses map[storage.NodeID][]byte, errs map[storage.NodeID]error) {
	ctx, cancel := clock.CancelAfter(ctx, timeout)
	defer cancel()

	var calls sync.WaitGroup
	var mu sync.Mutex
	responses = map[storage.NodeID][]byte{}
	errs = map[storage.NodeID]error{}
	for node, request := range requests {
		calls.Go(func() {
			response, err := m.call(ctx, node, request)

			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				errs[node] = err
			} else {
				responses[node] = response
			}
		})
	}
	calls.Wait()
	return responses, errs
}

// Serve responds to a request of Method other than a [Save].
func (m *Member) Serve(ctx context.Context, b []byte) ([]byte, error) {
	r, err := decodeRequest(b)
	if err != nil {
		return nil, err
	}

	switch r.op {
	case opAdvance:
		return nil, m.serveAdvance(ctx, r.offsets)
	case opSurvey:
		return appendViews(nil, m.views(r.partitions)), nil
	case opStage:
		return []byte{byte(m.stage.Load())}, nil
	case opFreeze:
		return m.serveFreeze(ctx, r.archived)
	case opSave:
		return nil, errMalformed
	case opFlush:
		if flush := m.flush.Load(); flush != nil {
			return nil, (*flush)(ctx)
		}
		return nil, raftlog.Retry(errors.New("archive: the node's ingress has not started"))
	}

	// Only the archive's writer serves the remaining operations.
	w := m.writer.Load()
	switch {
	case w == nil, r.op == opPing && !(*w).Healthy(r.ticket.Claim):
		return nil, ErrNotWriter
	case r.op == opPing:
		return nil, nil
	}

	ctx, cancel := clock.CancelAfter(ctx, LongPoll)
	defer cancel()
	t, err := (*w).Await(ctx, r.ticket)
	return t.append(nil), err
}
