package queue

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
)

// A suspect is a job whose previous lease has lapsed, so that it may have killed its process. Suspects run like
// other jobs, but a last attempt after two lapses runs apart from all other suspects on the node, whatever their
// queue. The crash then dead-letters only the job that causes it. See lapse.go in package queuestate.

// suspectDelay is the least time for which a suspect that cannot run yet is returned. The most is twice that.
const suspectDelay = time.Second

// suspects counts those that run on a node. It is safe for concurrent use.
type suspects struct {
	mu      sync.Mutex
	running int
	alone   bool // the one that runs is on its last attempt
}

// enter reports whether a suspect may run now. If so, leave must follow.
func (s *suspects) enter(alone bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running > 0 && (alone || s.alone) {
		return false
	}
	s.running++
	s.alone = alone
	return true
}

func (s *suspects) leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running--
}

// runSuspect handles and settles a suspect, or returns it to the queue without using an attempt. Like finish,
// it returns the jobs that were leased along with that.
func (w *worker) runSuspect(ctx context.Context, m Message) (next []Message) {
	alone := termsOf(&m).Caution == queuestate.RunAlone
	if w.service.suspects.enter(alone) {
		// It leaves only once the result is stored, because the next suspect may end the process. A handler
		// that never returns must not hold up the others for ever.
		leave := sync.OnceFunc(w.service.suspects.leave)
		defer leave()
		defer time.AfterFunc(max(leaseTiming(&m).handlingLimit(), duration(leaseTiming(&m).Timeout)), leave).Stop()

		// The extension makes the attempt count.
		if !alone || w.Extend(ctx, duration(leaseTiming(&m).Visibility), m) == nil {
			return w.finish(ctx, m, w.processAndRate(ctx, m))
		}
	}

	op := w.opFor(queuestate.Release, m)
	op.Wait = millis(suspectDelay + time.Duration(w.service.env.Rand()%uint64(suspectDelay)))
	return w.store(ctx, m, op, call{})
}
