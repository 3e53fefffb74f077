package main

import (
	"context"
	"sync/atomic"
	"time"
)

// routes tracks which node receives each partition's writes. It is safe for
// concurrent use.
type routes struct {
	leaders []atomic.Int32 // by partition
	stopped []atomic.Bool  // by node
}

func newRoutes(nodes, partitions int) routes {
	return routes{make([]atomic.Int32, partitions), make([]atomic.Bool, nodes)}
}

func (r *routes) leader(p int) int { return int(r.leaders[p].Load()) }

// follower returns a node that does not lead p, unless there is only one.
func (r *routes) follower(p int) int { return (r.leader(p) + 1) % len(r.stopped) }

// dropLeader marks the leader of p as stopped, sends its writes to another node,
// and returns it.
func (r *routes) dropLeader(p int) int {
	old := r.leader(p)
	next := r.follower(p)
	r.stopped[old].Store(true)
	for i := range r.leaders {
		r.leaders[i].CompareAndSwap(int32(old), int32(next))
	}
	return old
}

// findLeader waits until a running node leads p.
func (r *routes) findLeader(ctx context.Context, p int, leads func(node int) bool) error {
	return poll(ctx, time.Millisecond, func() bool {
		for node := range r.stopped {
			if !r.stopped[node].Load() && leads(node) {
				r.leaders[p].Store(int32(node))
				return true
			}
		}
		return false
	})
}
