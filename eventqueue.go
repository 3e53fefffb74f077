package stele

import (
	"slices"

	"github.com/stelelog/stele/internal/notify"
)

// What parts of the node tell one by one, for nothing shows it afterwards: it waits in
// a queue for the host.

// queuedAtMost is how much of what leaders here tell waits for a slow host.
const queuedAtMost = 256

// queued returns a callback that queues a call of f without blocking, or nil if f is nil.
func queued[T any](l *eventLoop, e event, f func(T)) func(T) {
	if f == nil {
		return nil
	}
	return func(v T) { l.enqueue(func() { l.tell(e, func() { f(v) }) }) }
}

// enqueue keeps what is to be told, and drops the oldest of too much.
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

// tellQueued tells what leaders here told.
func (l *eventLoop) tellQueued() {
	l.mu.Lock()
	queue := l.mu.queue
	l.mu.queue = nil
	l.mu.Unlock()
	for _, tell := range queue {
		tell()
	}
}
