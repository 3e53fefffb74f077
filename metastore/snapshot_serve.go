package metastore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
)

const (
	sourceTTL   = 60 * time.Second // how long an unused pinned state is kept for resuming a transfer
	sendTimeout = 60 * time.Second // timeout of one write to a stream
	// maxSources limits the pinned states: four for transfers, those that await a comparison of
	// hashes, and the latest one whose hash a majority agreed on.
	maxSources = 4 + maxCandidates + 1
)

// sources serves snapshots to replicas that are behind the start of the leader's log. A state
// stays pinned for a while after a transfer, so that an interrupted one can resume. Only states
// agreed by a majority are served (see statehash.go).
type sources struct {
	store *Store
	pacer *clock.Pacer // shared by all streams

	mu struct {
		sync.Mutex
		held   []*heldSource // oldest first
		closed bool
	}
	serving sync.WaitGroup // Add only under mu and before closed
}

// heldSource is a reference-counted pinned state. sources.mu guards the fields declared here.
type heldSource struct {
	*source
	users int
	drop  *time.Timer // eviction timer, running while users is 0
	plain bool        // the cluster version has no state hashes
	hash  *digest     // the agreed hash, or nil
}

// servable reports whether h may be sent to other nodes.
func (h *heldSource) servable() bool { return h.plain || h.hash != nil }

func newSources(s *Store) *sources {
	return &sources{
		store: s,
		pacer: &clock.Pacer{Rate: s.config.SnapshotRate},
	}
}

// HandleStream serves a stream from another node's store until it is done. It returns an error
// if the request is invalid or the stream breaks.
func (s *Store) HandleStream(ctx context.Context, from raftlog.NodeID, method string, stream Stream) error {
	if method != MethodSnapshot {
		return &UnsupportedError{Call: method}
	}
	return s.sources.serve(ctx, from, stream)
}

func (s *sources) serve(ctx context.Context, from raftlog.NodeID, stream Stream) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.serving.Done()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.store.lifetime, cancel)()
	defer context.AfterFunc(ctx, func() { _ = stream.Close() })()
	dog := newWatchdog(sendTimeout, cancel)
	defer dog.stop()

	request, err := readStart(&chunkReader{r: stream}, chunkRequest, decodeSnapshotRequest)
	if err != nil {
		return raftlog.Refused(fmt.Errorf("metastore: stream from %s: %w", s.store.nameOf(from), err))
	}

	out := chunkWriter{w: stream}
	h, resumed, err := s.acquire(ctx, request)
	if err != nil {
		out.write(chunkResponse, snapshotResponse{kind: responseRefused, reason: err.Error()}.encode())
		return out.err
	}
	defer s.release(h)

	state, err := s.store.group.State(ctx)
	if err != nil {
		return raftlog.Retry(err)
	}
	response := s.response(h, resumed)
	response.term = state.Hard.Term
	var behind []byte
	if resumed {
		behind = request.behind
	}

	log := s.store.config.Logger.With(zap.String("to", s.store.nameOf(from)), zap.Uint64("index", uint64(h.at.Index)))
	log.Info("sending metadata snapshot", zap.Bool("resumed", resumed), zap.Bool("agreed", response.hash != nil))
	out.write(chunkResponse, response.encode())
	err = h.write(&out, behind, func(bytes int) error {
		err := s.pacer.Take(ctx, bytes)
		dog.kick()
		return err
	})
	if err != nil {
		log.Warn("sending metadata snapshot failed", zap.Error(err))
		return raftlog.Retry(err)
	}
	return nil
}

func (s *sources) enter() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return ErrClosed
	}
	s.serving.Add(1)
	return nil
}

func (s *sources) response(h *heldSource, resumed bool) snapshotResponse {
	s.mu.Lock()
	defer s.mu.Unlock()

	a := snapshotResponse{kind: responseWhole, hash: h.hash}
	switch {
	case resumed && h.hash != nil:
		a.kind = responseAgreedResumed
	case resumed:
		a.kind = responseResumed
	case h.hash != nil:
		a.kind = responseAgreed
	}
	return a
}

// acquire returns a pinned state to send for r: the one of the interrupted transfer if it is
// still pinned, or else a new one.
func (s *sources) acquire(ctx context.Context, r snapshotRequest) (h *heldSource, resumed bool, err error) {
	if h := s.find(r); h != nil {
		return h, true, nil
	}
	if s.store.agreesOnStates() {
		h, err := s.store.hashes.acquire(ctx, r)
		return h, false, err
	}

	// This cluster version has no state hashes, so the current state is sent unverified.
	facts := serveFacts{Failed: s.store.Failed(), At: s.store.machine.applied(), Replica: r.replica, Above: r.above}
	if err := facts.refusal(); err != nil {
		return nil, false, err
	}

	source, err := s.store.machine.source()
	if err != nil {
		return nil, false, err
	}
	if h, err = s.hold(source); err != nil {
		return nil, false, err
	}

	s.mu.Lock()
	h.plain = true
	s.mu.Unlock()
	return h, false, nil
}

func (s *sources) find(r snapshotRequest) *heldSource {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.mu.held {
		if r.index != 0 && h.at.Index == r.index && h.at.Term == r.term && h.servable() {
			h.useLocked()
			return h
		}
	}
	return nil
}

// retain adds a reference to h. It returns false if h was already evicted.
func (s *sources) retain(h *heldSource) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.mu.held, h) {
		return false
	}
	h.useLocked()
	return true
}

func (h *heldSource) useLocked() {
	h.users++
	if h.drop != nil {
		h.drop.Stop()
	}
}

// hold registers src with one reference. At the limit, it evicts the oldest unused pinned state.
// It closes src on error.
func (s *sources) hold(src *source) (*heldSource, error) {
	h := &heldSource{source: src, users: 1}
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.mu.closed {
		return nil, errors.Join(ErrClosed, src.close())
	}
	if len(s.mu.held) >= maxSources {
		i := slices.IndexFunc(s.mu.held, func(h *heldSource) bool { return h.users == 0 })
		if i < 0 {
			return nil, errors.Join(errors.New("too many snapshots are in use"), src.close())
		}
		s.evictLocked(s.mu.held[i])
	}

	s.mu.held = append(s.mu.held, h)
	return h, nil
}

// agreed records h's agreed hash, which makes it servable.
func (s *sources) agreed(h *heldSource, sum digest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h.hash = &sum
}

// release drops a reference. An unused pinned state is kept for sourceTTL, so that a transfer
// can resume.
func (s *sources) release(h *heldSource) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h.users--
	if h.users == 0 && !s.mu.closed {
		h.drop = time.AfterFunc(sourceTTL, func() { s.evict(h) })
	}
}

// forget drops a reference to a pinned state that was never sent, and evicts it at once if
// unused.
func (s *sources) forget(h *heldSource) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h.users--
	if h.users == 0 {
		s.evictLocked(h)
	}
}

// evict closes h unless it is in use again.
func (s *sources) evict(h *heldSource) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if h.users == 0 {
		s.evictLocked(h)
	}
}

// evictLocked closes h under the lock, so that the database cannot be closed before h is.
func (s *sources) evictLocked(h *heldSource) {
	i := slices.Index(s.mu.held, h)
	if i < 0 {
		return
	}
	s.mu.held = slices.Delete(s.mu.held, i, i+1)
	if h.drop != nil {
		h.drop.Stop()
	}
	_ = h.close() // a failed database is abandoned with its snapshots
}

// close waits for all streams and evicts all pinned states. The streams' contexts must have
// ended.
func (s *sources) close() {
	s.mu.Lock()
	s.mu.closed = true
	s.mu.Unlock()

	s.serving.Wait()

	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.mu.held) > 0 {
		s.evictLocked(s.mu.held[0])
	}
}

// watchdog calls f unless kick is called at least once per timeout.
type watchdog struct {
	after time.Duration
	f     func()
	timer *time.Timer
}

func newWatchdog(after time.Duration, f func()) *watchdog {
	return &watchdog{after, f, time.AfterFunc(after, f)}
}

func (w *watchdog) kick() {
	w.timer.Stop()
	w.timer = time.AfterFunc(w.after, w.f)
}

func (w *watchdog) stop() { w.timer.Stop() }
