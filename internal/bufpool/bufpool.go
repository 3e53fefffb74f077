// Package bufpool reuses the byte slices that records pass through, to spare the host's garbage
// collector. Its functions are safe for concurrent use. It keeps about 1 MiB of slices of each
// capacity, and those that stay unused are collected.
package bufpool

import (
	"math/bits"
	"sync"
	"sync/atomic"
)

// Pooled capacities are 5/8, 6/8, 7/8 and 8/8 of a power of two, above 1<<minBits and up to
// 1<<maxBits. Less than a fifth of a slice is thus unused.
const (
	minBits = 9
	maxBits = 21
	steps   = 4
)

// maxIdle is the number of bytes from which a class takes no more slices. The collector counts
// idle slices as live, so keeping all those of a burst would raise the heap by twice their size.
const maxIdle = 1 << 20

// A class holds the idle slices of one capacity.
type class struct {
	slices sync.Pool    // of *[]byte
	idle   atomic.Int64 // bytes, approximately; it includes collected slices until a get finds none
}

var pools [(maxBits - minBits) * steps]class

func (c *class) get() []byte {
	b, ok := c.slices.Get().(*[]byte)
	if !ok {
		c.idle.Store(0)
		return nil
	}
	c.idle.Add(-int64(cap(*b)))
	return *b
}

func (c *class) put(b []byte) {
	if c.idle.Load() < maxIdle {
		c.idle.Add(int64(cap(b)))
		empty := b[:0]
		c.slices.Put(&empty)
	}
}

// classOf returns the pool for slices of at least size bytes and their capacity, or nil if that
// size is not pooled.
func classOf(size int) (pool *class, capacity int) {
	if size <= 1<<minBits || size > 1<<maxBits {
		return nil, size
	}
	top := bits.Len(uint(size - 1))
	eighth := 1 << (top - 3)
	eighths := (size + eighth - 1) / eighth
	return &pools[(top-minBits-1)*steps+eighths-5], eighths * eighth
}

// Get returns an empty slice with room for size bytes, which are not zeroed. The caller owns
// it, and need not call Put.
func Get(size int) []byte {
	pool, capacity := classOf(size)
	if pool != nil {
		if b := pool.get(); b != nil {
			return b
		}
	}
	return make([]byte, 0, capacity)
}

// Clone returns a copy of b in a slice from Get.
func Clone(b []byte) []byte { return append(Get(len(b)), b...) }

// Put makes b available to Get. Nothing may refer to any byte within its capacity afterwards.
// It ignores a slice whose capacity Get would not have chosen.
func Put(b []byte) {
	if pool, capacity := classOf(cap(b)); pool != nil && capacity == cap(b) {
		pool.put(b)
	}
}
