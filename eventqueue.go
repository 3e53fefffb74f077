package stele

import (
	"slices"

	"github.com/stelelog/stele/internal/notify"
)

// Events that cannot be derived from the current state wait in a bounded queue.

// queuedAtMost is the capacity of the event queue.
const queuedAtMost = 256

// queued returns a callback that queues a call of f without blocking, or nil if f is nil.
func queued[T any](l *eventLoop, e event, f func(T)) func(T) {
	if f == nil {
		return nil
	}
	return func(v T) { l.enqueue(func() { l.tell(e, func() { f(v) }) }) }
}

// enqueue adds a callback to the queue. If the queue is full, it drops the oldest.
func (l *eventLoop) enqueue(tell func()) {
	l.mu.Lock()
	if len(l.mu.queue) >= queuedAtMost {
		l.mu.queue = slices.Delete(l.mu.queue, 0, 1)
		l.superseded.Add(1)
	}
	l.mu.queue = append(l.mu.queue, tell)
	l.mu.Unlock()
	notify.Wake(l.wake)
}

// tellQueued runs the queued callbacks.
func (l *eventLoop) tellQueued() {
	l.mu.Lock()
	queue := l.mu.queue
	l.mu.queue = nil
	l.mu.Unlock()
	for _, tell := range queue {
		tell()
	}
}
