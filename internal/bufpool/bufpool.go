// Package bufpool reuses the byte slices that records pass through, to spare the host's garbage
// collector. Its functions are safe for concurrent use. Unused slices are collected, so the pool
// holds at most what was recently in use at once.
package bufpool

import (
	"math/bits"
	"sync"
)

// Pooled capacities are 5/8, 6/8, 7/8 and 8/8 of a power of two, above 1<<minBits and up to
// 1<<maxBits. Less than a fifth of a slice is thus unused.
const (
	minBits = 9
	maxBits = 21
	steps   = 4
)

var pools [(maxBits - minBits) * steps]sync.Pool // of *[]byte

// classOf returns the pool for slices of at least size bytes and their capacity, or nil if that
// size is not pooled.
func classOf(size int) (pool *sync.Pool, capacity int) {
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
		if b, ok := pool.Get().(*[]byte); ok {
			return *b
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
		empty := b[:0]
		pool.Put(&empty)
	}
}
