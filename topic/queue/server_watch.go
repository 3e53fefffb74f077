package queue

import (
	"context"
	"sync"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/machine/queuestate"
)

// watchers holds a server's long polls. One goroutine follows the partition for all
// of them, so that a delivery wakes none of the other queues.
type watchers struct {
	added chan struct{} // holds a token after byQueue has grown

	mu      sync.Mutex
	byQueue map[queuestate.Token]chan struct{}
}

func newWatchers() watchers {
	return watchers{added: make(chan struct{}, 1), byQueue: map[queuestate.Token]chan struct{}{}}
}

// wait returns a channel that is closed when the queue may have records or be gone.
func (w *watchers) wait(id queuestate.Token) <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byQueue[id] == nil {
		w.byQueue[id] = make(chan struct{})
		nudge(w.added)
	}
	return w.byQueue[id]
}

// wake ends the waits that are over and reports whether any are left.
func (w *watchers) wake(queues []*queuestate.Queue, end storage.Offset) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	waiting := 0
	for _, q := range queues {
		if c := w.byQueue[q.ID]; c != nil && q.Available(end) > 0 {
			close(c)
			delete(w.byQueue, q.ID)
		} else if c != nil {
			waiting++
		}
	}
	if len(w.byQueue) > waiting { // a queue was deleted
		for id, c := range w.byQueue {
			close(c)
			delete(w.byQueue, id)
		}
	}
	return len(w.byQueue) > 0
}

func (s *server) wakeWatchers(ctx context.Context) {
	for ctx.Err() == nil {
		changed := s.leader.Changed()
		_, end, _ := s.leader.Bounds() // a watch reports the error when it times out
		s.view(func(st *queuestate.State) {
			if !s.watchers.wake(st.Queues, end) {
				changed = nil
			}
		})
		select {
		case <-changed:
		case <-s.watchers.added:
		case <-ctx.Done():
		}
	}
}

// watch waits up to pollTime for records, and returns how many are available.
func (s *server) watch(ctx context.Context, id queuestate.Token) ([]byte, error) {
	ctx, cancel := clock.WithTimeout(ctx, s.env.Clock, pollTime)
	defer cancel()
	for {
		if n, err := s.available(id); n > 0 || err != nil || ctx.Err() != nil {
			return queuestate.AppendUints(nil, uint64(n)), err
		}
		woken := s.watchers.wait(id)
		if n, err := s.available(id); n == 0 && err == nil { // still, now that no change can be missed
			select {
			case <-woken:
			case <-ctx.Done():
			}
		}
	}
}

// nudge leaves a token in a channel of capacity 1.
func nudge(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
