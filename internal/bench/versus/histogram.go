package main

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// A histogram counts durations in 64 buckets per power of two, which bounds the
// error of a quantile at 0.8%. It is safe for concurrent use.
type histogram struct {
	buckets [64 * 64]atomic.Int64
}

func (h *histogram) add(d time.Duration) {
	ns := uint64(max(d, 0))
	shift := max(bits.Len64(ns)-7, 0)
	h.buckets[shift*64+int(ns>>shift)].Add(1)
}

// quantile returns the q-quantile in microseconds, or zero if h is empty.
func (h *histogram) quantile(q float64) float64 {
	var total int64
	for i := range h.buckets {
		total += h.buckets[i].Load()
	}
	rank := min(int64(q*float64(total)), total-1)
	for i := range h.buckets {
		rank -= h.buckets[i].Load()
		if rank < 0 {
			shift := max(i/64-1, 0)
			return float64((i-shift*64)<<shift+1<<shift/2) / 1e3
		}
	}
	return 0
}
