package forward

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
)

const (
	// linger is how long the first result of a response waits for the others.
	linger = 2 * time.Millisecond
	// maxReorder is how long a request waits for one that it overtook. Correctness
	// does not depend on it: a partition rejects a batch that is out of sequence.
	maxReorder = 10 * time.Millisecond
	// maxParked bounds the requests whose remaining results wait for the caller to collect them.
	maxParked = 1 << 14
)

var errForgotten = raftlog.Unknown(errors.New("topic: the results of the forward request have expired"))

// Server handles forward and collect calls. It is safe for concurrent use once its
// exported fields are set.
type Server struct {
	// Keep is how long results wait to be collected.
	Keep time.Duration
	// Done is closed when the node stops.
	Done <-chan struct{}
	// Submit starts to append a batch and must not block. It reports exactly one
	// final result, possibly after ctx has ended.
	Submit func(ctx context.Context, b Batch, to Reporter)

	recent    [1024]atomic.Uint64 // ids of submitted requests, indexed by their low bits
	submitted notify.Signal

	mu     sync.Mutex
	parked map[key]*job
}

type key struct {
	from raftlog.NodeID
	id   uint64
}

// job gathers the results of one request.
type job struct {
	key         key
	reportSyncs bool
	wantOutputs bool
	wake        chan struct{} // receives at the first result and when all are in
	expiry      *time.Timer   // runs while the job awaits a collect call; guarded by Server.mu

	mu      sync.Mutex
	results []Result // not yet returned
	open    int      // batches whose final result was not yet returned
	room    int      // bytes left for outputs
}

// A Reporter receives the results of one batch.
type Reporter struct {
	job   *job
	index int
}

// WantsSync reports whether the caller wants a result when the leader has synced the batch.
func (r Reporter) WantsSync() bool { return r.job.reportSyncs }

// WantsOutputs reports whether the caller accepts the state Applied.
func (r Reporter) WantsOutputs() bool { return r.job.wantOutputs }

// Report adds a result and sets its Index. It drops the outputs that the response has no room for.
// It does not block.
func (r Reporter) Report(result Result) {
	j := r.job
	result.Index = r.index
	j.mu.Lock()
	defer j.mu.Unlock()

	result.Outputs, j.room = fitOutputs(result.Outputs, j.room)
	if len(result.Outputs) == 0 {
		result.Outputs = nil // an empty slice would keep them in memory
	}

	j.results = append(j.results, result)
	if n := len(j.results); n == 1 || n == j.open {
		select {
		case j.wake <- struct{}{}:
		default:
		}
	}
}

// Forward submits the batches of a request and returns the first results.
func (s *Server) Forward(ctx context.Context, from raftlog.NodeID, data []byte) ([]byte, error) {
	r, err := DecodeRequest(data)
	if err != nil {
		return nil, err
	}
	j := &job{
		key:         key{from, r.ID},
		reportSyncs: r.ReportSyncs,
		wantOutputs: r.WantOutputs,
		wake:        make(chan struct{}, 1),
		results:     make([]Result, 0, len(r.Batches)),
		open:        len(r.Batches),
		room:        maxOutputBytes,
	}

	s.awaitSubmitted(r.After)
	for i, b := range r.Batches {
		if len(b.Data) < len(data)/2 {
			b.Data = bytes.Clone(b.Data) // the raft log retains it, and must not pin the request
		}
		s.Submit(ctx, b, Reporter{j, i})
	}
	s.slot(r.ID).Store(r.ID)
	s.submitted.Broadcast()
	return s.respond(ctx, j)
}

// Collect returns further results of an earlier request.
func (s *Server) Collect(ctx context.Context, from raftlog.NodeID, data []byte) ([]byte, error) {
	id, err := decodeCollect(data)
	if err != nil {
		return nil, err
	}
	j := s.unpark(key{from, id})
	if j == nil {
		return nil, errForgotten
	}
	return s.respond(ctx, j)
}

func (s *Server) slot(id uint64) *atomic.Uint64 { return &s.recent[id%uint64(len(s.recent))] }

func (s *Server) awaitSubmitted(id uint64) {
	if id == 0 || s.slot(id).Load() == id {
		return
	}
	timer := time.NewTimer(maxReorder)
	defer timer.Stop()
	for next := s.submitted.Wait(); s.slot(id).Load() != id; next = s.submitted.Wait() {
		select {
		case <-next:
		case <-timer.C:
			return
		}
	}
}

func (s *Server) respond(ctx context.Context, j *job) ([]byte, error) {
	if err := s.awaitResults(ctx, j); err != nil {
		return nil, err
	}
	response, more := j.take()
	if more {
		s.park(j)
	}
	return response, nil
}

// awaitResults waits until all results are in, or until the linger time has passed since the first.
func (s *Server) awaitResults(ctx context.Context, j *job) error {
	var lingered <-chan time.Time
	for {
		j.mu.Lock()
		ready := len(j.results)
		open := j.open
		j.mu.Unlock()

		if ready >= open {
			return nil
		}
		if ready > 0 && lingered == nil {
			timer := time.NewTimer(linger)
			defer timer.Stop()
			lingered = timer.C
		}

		select {
		case <-j.wake:
		case <-lingered:
			return nil
		case <-ctx.Done():
			return raftlog.UnknownCause(ctx)
		case <-s.Done:
			if ready > 0 {
				return nil
			}
			return raftlog.Unknown(raftlog.ErrClosed)
		}
	}
}

// take encodes the results that are ready and reports whether more will follow.
func (j *job) take() (response []byte, more bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, r := range j.results {
		if r.State != Synced {
			j.open--
		}
	}
	response = encodeResults(j.results)
	clear(j.results)
	j.results = j.results[:0]

	// Any client may collect, so only the response to the request itself, which was authorized, has outputs.
	j.room = 0
	return response, j.open > 0
}

// park keeps a request's remaining results for the next collect call. If too many requests wait, it
// drops them, and that call fails with the outcome Unknown.
func (s *Server) park(j *job) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.parked) >= maxParked {
		return
	}
	if s.parked == nil {
		s.parked = map[key]*job{}
	}
	s.parked[j.key] = j
	j.expiry = time.AfterFunc(s.Keep, func() { s.unpark(j.key) })
}

func (s *Server) unpark(k key) *job {
	s.mu.Lock()
	defer s.mu.Unlock()
	j := s.parked[k]
	if j != nil {
		j.expiry.Stop()
		delete(s.parked, k)
	}
	return j
}
