package producer

import (
	"container/list"
	"context"
	"sync"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// A budget grants bytes in order of arrival, so that small requests cannot starve a large one.
type budget struct {
	max  int
	fail bool // instead of waiting
	mu   struct {
		sync.Mutex
		used    int
		waiting list.List // of *claim, in order of arrival; the first exceeds the free space
		emptied notify.Signal
	}
}

// A claim is a request that waits for space.
type claim struct {
	n       int
	granted chan struct{}
}

// acquire waits for n bytes until ctx or lifetime ends. An empty budget grants any size.
func (b *budget) acquire(ctx, lifetime context.Context, n int) error {
	b.mu.Lock()

	// A request that fits still queues behind those that wait.
	if b.mu.waiting.Len() == 0 && b.fitsLocked(n) {
		b.mu.used += n
		b.mu.Unlock()
		return nil
	}

	full := &record.BufferFullError{Size: n, Used: b.mu.used, Max: b.max}
	if b.fail {
		b.mu.Unlock()
		return full
	}

	c := &claim{n, make(chan struct{})}
	place := b.mu.waiting.PushBack(c)
	b.mu.Unlock()

	select {
	case <-c.granted:
		return nil
	case <-ctx.Done():
		full.Err = ctx.Err()
		b.leave(place)
		return full
	case <-lifetime.Done():
		b.leave(place)
		return raftlog.Retry(ext.Ended(lifetime))
	}
}

// tryAcquire takes n bytes if that needs no wait.
func (b *budget) tryAcquire(n int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.waiting.Len() > 0 || !b.fitsLocked(n) {
		return false
	}
	b.mu.used += n
	return true
}

// overdraw takes n bytes regardless of the limit.
func (b *budget) overdraw(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.used += n
}

func (b *budget) fitsLocked(n int) bool { return b.mu.used == 0 || b.mu.used+n <= b.max }

// leave withdraws a waiting request for space.
func (b *budget) leave(place *list.Element) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.mu.waiting.Remove(place)
	if c := place.Value.(*claim); notify.Closed(c.granted) { // it was granted meanwhile
		b.mu.used -= c.n
	}
	b.grantLocked()
}

func (b *budget) release(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.used -= n
	b.grantLocked()
}

func (b *budget) grantLocked() {
	for b.mu.waiting.Len() > 0 {
		c := b.mu.waiting.Front().Value.(*claim)
		if !b.fitsLocked(c.n) {
			break
		}
		b.mu.waiting.Remove(b.mu.waiting.Front())
		b.mu.used += c.n
		close(c.granted)
	}

	if b.mu.used == 0 {
		b.mu.emptied.Broadcast()
	}
}

// empty waits until all bytes have been released.
func (b *budget) empty(ctx, lifetime context.Context) error {
	for {
		b.mu.Lock()
		if b.mu.used == 0 {
			b.mu.Unlock()
			return nil
		}
		emptied := b.mu.emptied.Wait()
		b.mu.Unlock()

		select {
		case <-emptied:
		case <-ctx.Done():
			return raftlog.UnknownCause(ctx)
		case <-lifetime.Done():
			return raftlog.Unknown(ext.Ended(lifetime))
		}
	}
}

// taken returns the bytes in use.
func (b *budget) taken() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return uint64(b.mu.used)
}
