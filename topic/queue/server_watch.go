package queue

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/machine/queuestate"
)

// While the leader's node has idle workers for all available records, the watch of another node pauses for
// yieldTime, up to maxYields times in a row. Its workers would only lose the race for those records.
const (
	yieldTime = 10 * time.Millisecond
	maxYields = 3
)

// watchers holds a server's long polls. One goroutine follows the partition for all
// of them, so that a delivery wakes none of the other queues.
type watchers struct {
	recheck chan struct{} // holds a token after byQueue has grown or records are expected

	mu      sync.Mutex
	byQueue map[queuestate.Token]chan struct{}
}

func newWatchers() watchers {
	return watchers{recheck: make(chan struct{}, 1), byQueue: map[queuestate.Token]chan struct{}{}}
}

// wait returns a channel that is closed when the queue may have records or be gone.
func (w *watchers) wait(id queuestate.Token) <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byQueue[id] == nil {
		w.byQueue[id] = make(chan struct{})
		nudge(w.recheck)
	}
	return w.byQueue[id]
}

// wake ends the waits that are over and reports whether any are left.
func (w *watchers) wake(queues []*queuestate.Queue, end storage.Offset, in *incoming) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	waiting := 0
	for _, q := range queues {
		if c := w.byQueue[q.ID]; c != nil && q.Available(in.leasableEnd(q, end)) > 0 {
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
			if !s.watchers.wake(st.Queues, end, &s.incoming) {
				changed = nil
			}
		})
		select {
		case <-changed:
		case <-s.watchers.recheck:
		case <-ctx.Done():
		}
	}
}

// watch waits up to pollTime for records, and returns how many are available.
func (s *server) watch(ctx context.Context, id queuestate.Token, local bool) ([]byte, error) {
	ctx, cancel := clock.CancelAfter(ctx, pollTime)
	defer cancel()

	key := identity{ext.Partition{Incarnation: s.leader.Partition().Incarnation}, id}
	for yields := 0; ; {
		n, err := s.available(id)
		mayYield := n > 0 && !local && yields < maxYields
		if mayYield && n <= s.idleWorkers(key) {
			yields++
			_ = clock.Sleep(ctx, yieldTime, nil) // ctx is checked below
			continue
		}
		if n > 0 || err != nil || ctx.Err() != nil {
			return codec.AppendUvarints(nil, uint64(n)), err
		}

		yields = 0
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
