package raftlog

import "sync"

// applyQueue runs the appliers of a host. A goroutine for each would spend more time
// growing its stack than applying a small entry, so a worker goes on to the next group.
//
// While groups wait, one worker has been started and has not yet taken any. A state
// machine that blocks therefore delays no other group.
type applyQueue struct {
	mu      sync.Mutex
	groups  []*Group // groups[next:] wait; each at most once
	next    int
	pending bool // a worker was started and has not looked at groups yet
}

// add has the applier of g run.
func (q *applyQueue) add(g *Group) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.next > 0 && len(q.groups) == cap(q.groups) {
		n := copy(q.groups, q.groups[q.next:])
		clear(q.groups[n:])
		q.groups, q.next = q.groups[:n], 0
	}
	q.groups = append(q.groups, g)
	q.startLocked()
}

// startLocked starts a worker if groups wait and none is about to look.
func (q *applyQueue) startLocked() {
	if !q.pending && q.next < len(q.groups) {
		q.pending = true
		q.groups[q.next].host.wg.Go(q.work)
	}
}

func (q *applyQueue) work() {
	for g := q.take(true); g != nil; g = q.take(false) {
		g.applier.run(g)
	}
}

// take returns the next group, or nil. first is true for a worker's first call.
func (q *applyQueue) take(first bool) *Group {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending = q.pending && !first
	if q.next == len(q.groups) {
		return nil
	}
	g := q.groups[q.next]
	q.groups[q.next] = nil
	q.next++
	q.startLocked()
	return g
}
