package kafka

import (
	"context"
	"math"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/raftlog"
)

const (
	// A client is stalled if it has taken stallTimeout for one chunk of a request or a response.
	stallTimeout = 2 * time.Second
	chunkBytes   = 256 << 10
)

// A budget is a semaphore that lets an oversized taker proceed alone.
type budget struct {
	size int64
	sem  *semaphore.Weighted
}

func newBudget(size int64) budget { return budget{size, semaphore.NewWeighted(size)} }

// take waits for n units and returns how many it took, for give.
func (b budget) take(ctx context.Context, n int) (int64, error) {
	taken := min(int64(n), b.size)
	if err := b.sem.Acquire(ctx, taken); err != nil {
		return 0, raftlog.Retry(err)
	}
	return taken, nil
}

func (b budget) give(n int64) { b.sem.Release(n) }

// A memory is a budget that is held for as long as clients please: while they send a
// request or read a response. Four rules keep a slow client from delaying others.
//
//  1. Each claim has freeBytes outside the budget.
//  2. Large claims leave half of the budget to small ones, which also overtake them.
//  3. One claim at a time may leave the budget, and then never waits. So any size can be
//     served, and claims that all wait to grow cannot deadlock.
//  4. While a claim waits, stalled clients that hold memory are disconnected.
type memory struct {
	size int

	mu      sync.Mutex
	used    int
	over    *claim // see rule 3
	claims  map[*claim]bool
	waiters []*waiter
}

type waiter struct {
	*claim
	n       int
	granted chan struct{}
}

// A claim is one call's part of a memory. Only one goroutine at a time may use it.
type claim struct {
	on    *memory
	by    *conn
	bytes int // held beyond freeBytes; written under on.mu
}

func newMemory(size int64) *memory {
	return &memory{size: int(min(size, math.MaxInt/2)), claims: map[*claim]bool{}}
}

// setLocked gives c n bytes beyond freeBytes.
func (m *memory) setLocked(c *claim, n int) {
	if m.over != c {
		m.used += n - c.bytes
	} else if n == 0 {
		m.over = nil
	}
	c.bytes = n
	if n > 0 {
		m.claims[c] = true
	} else {
		delete(m.claims, c)
	}
}

// growLocked raises c to n bytes beyond freeBytes, if it can.
func (m *memory) growLocked(c *claim, n int, mayLeave bool) bool {
	limit := m.size
	if n > m.size/8 {
		limit /= 2
	}
	if m.over != c && m.used-c.bytes+n > limit {
		if !mayLeave || m.over != nil {
			return false
		}
		m.setLocked(c, 0)
		m.over = c
	}
	m.setLocked(c, n)
	return true
}

// try raises c to n bytes if the budget has room now.
func (c *claim) try(n int) bool {
	n -= freeBytes
	if n <= c.bytes {
		return true
	}
	c.on.mu.Lock()
	defer c.on.mu.Unlock()
	return c.on.growLocked(c, n, false)
}

// upTo raises c towards n bytes without waiting, and returns how many of them it has. It
// takes a fraction of what is left, so that something is left for the next.
func (c *claim) upTo(n int) int {
	m := c.on
	m.mu.Lock()
	if share := min(n-freeBytes, (m.size-m.used)/8); share > c.bytes {
		m.setLocked(c, share)
	}
	got := min(n, c.bytes+freeBytes)
	scarce := m.used > m.size-m.size/32
	m.mu.Unlock()
	if scarce {
		m.evict()
	}
	return got
}

// grow waits until c has n bytes.
func (c *claim) grow(ctx context.Context, n int) error {
	n -= freeBytes
	if n <= c.bytes {
		return nil
	}

	m := c.on
	m.mu.Lock()
	if m.growLocked(c, n, true) {
		m.mu.Unlock()
		return nil
	}
	w := &waiter{c, n, make(chan struct{})}
	m.waiters = append(m.waiters, w)
	m.mu.Unlock()

	for {
		m.evict()
		err := clock.Sleep(ctx, stallTimeout/4, w.granted)

		// The memory may have been granted just as ctx ended, so only the claim shows the result.
		m.mu.Lock()
		granted := c.bytes == n
		if !granted && err != nil {
			m.waiters = slices.DeleteFunc(m.waiters, func(other *waiter) bool { return other == w })
		}
		m.mu.Unlock()

		switch {
		case granted:
			return nil
		case err != nil:
			return raftlog.Retry(err)
		}
	}
}

// shrink gives back all but n bytes.
func (c *claim) shrink(n int) {
	if n = max(n-freeBytes, 0); n >= c.bytes {
		return
	}

	m := c.on
	m.mu.Lock()
	defer m.mu.Unlock()
	m.setLocked(c, n)

	for again := true; again; { // a claim that leaves the budget makes room for earlier ones
		over := m.over
		m.waiters = slices.DeleteFunc(m.waiters, func(w *waiter) bool {
			ok := m.growLocked(w.claim, w.n, true)
			if ok {
				close(w.granted)
			}
			return ok
		})
		again = over != m.over
	}
}

// wanted reports whether c holds memory while others wait.
func (c *claim) wanted() bool {
	if c.bytes == 0 {
		return false
	}
	c.on.mu.Lock()
	defer c.on.mu.Unlock()
	return len(c.on.waiters) > 0
}

// evict applies rule 4.
func (m *memory) evict() {
	var stalled []*conn
	at := time.Now()
	m.mu.Lock()
	for c := range m.claims {
		if c.by.reading.stalled(at) || c.by.writing.stalled(at) {
			stalled = append(stalled, c.by)
		}
	}
	m.mu.Unlock()
	for _, c := range stalled {
		c.end(violation("the client has stalled, and holds memory that others need"))
	}
}

// A transfer tracks the progress of one direction of a connection.
type transfer struct {
	began atomic.Pointer[time.Time] // of the current chunk, or nil
}

// do passes b to f in chunks. f must handle all of a chunk or fail.
func (t *transfer) do(b []byte, f func([]byte) (int, error)) error {
	defer t.began.Store(nil)
	for chunk := range slices.Chunk(b, chunkBytes) {
		t.began.Store(new(time.Now()))
		if _, err := f(chunk); err != nil {
			return err
		}
	}
	return nil
}

func (t *transfer) stalled(at time.Time) bool {
	began := t.began.Load()
	return began != nil && at.Sub(*began) >= stallTimeout
}

// A framePool reuses buffers by size, so that a frame holds little more than it claims.
// The zero value is ready.
type framePool struct {
	classes [4 * 16]sync.Pool // four for each power of 2, from minFrame on
}

const minFrame = 256

// classOf returns the class of the smallest buffers that hold n bytes, and their size.
func classOf(n int) (class, size int) {
	last := max(n, minFrame+1) - 1
	shift := bits.Len(uint(last)) - 3
	return 4*(shift-6) + last>>shift&3, (last>>shift + 1) << shift
}

// get returns an empty buffer with room for n bytes.
func (p *framePool) get(n int) *local.Buffer {
	class, size := classOf(n)
	if class >= len(p.classes) {
		size = n
	} else if b, ok := p.classes[class].Get().(*local.Buffer); ok {
		return b
	}
	return &local.Buffer{Bytes: make([]byte, 0, size)}
}

func (p *framePool) put(b *local.Buffer) {
	if class, size := classOf(cap(b.Bytes)); class < len(p.classes) && size == cap(b.Bytes) {
		b.Bytes = b.Bytes[:0]
		p.classes[class].Put(b)
	}
}
