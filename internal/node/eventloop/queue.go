package eventloop

import (
	"slices"

	"github.com/stelelog/stele/internal/notify"
)

// Events that cannot be derived from the current state wait in a bounded queue.

// maxQueuedEvents is the capacity of the event queue.
const maxQueuedEvents = 256

// Queued returns a callback that queues a call of f without blocking, or nil if f is nil.
func Queued[T any](l *Loop, e Kind, f func(T)) func(T) {
	if f == nil {
		return nil
	}
	return func(v T) { l.enqueue(func() { l.call(e, func() { f(v) }) }) }
}

// enqueue adds a callback to the queue. If the queue is full, it drops the oldest.
func (l *Loop) enqueue(callback func()) {
	l.mu.Lock()
	if len(l.mu.queue) >= maxQueuedEvents {
		l.mu.queue = slices.Delete(l.mu.queue, 0, 1)
		l.superseded.Add(1)
	}
	l.mu.queue = append(l.mu.queue, callback)
	l.mu.Unlock()

	notify.Wake(l.wake)
}

// reportQueued runs the queued callbacks.
func (l *Loop) reportQueued() {
	l.mu.Lock()
	queue := l.mu.queue
	l.mu.queue = nil
	l.mu.Unlock()

	for _, callback := range queue {
		callback()
	}
}
