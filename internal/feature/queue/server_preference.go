package queue

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/storage"
)

// A job may fail because of its node, as when that runs an older build of the program. The leader therefore
// withholds a retry from the nodes where it has failed, but only while a worker waits on a node where it has not.
// If it has failed on all that wait, the one where it failed longest ago is preferred, because a node keeps its ID when it
// restarts with a new build. The preferred node learns of the retry at once. If it does not come for it within claimTime,
// it no longer counts as waiting.
//
// All of this is in the leader's memory, so a new leader starts without preferences.

// claimTime is how long a node counts as waiting after its poll has ended, while its next request is in flight.
const claimTime = 250 * time.Millisecond

// waiters tracks the nodes that wait for the records of a partition's queues. It is safe for concurrent use.
type waiters struct {
	mu      sync.Mutex // taken inside view
	byQueue map[queuestate.Token]map[storage.NodeID]waiter
	pruned  time.Time // monotonic
}

type waiter struct {
	polls int
	ended time.Time // monotonic; of its last poll
}

func (w waiter) waits(now time.Time) bool { return w.polls > 0 || now.Sub(w.ended) < claimTime }

// enter records that a node polls a queue, until leave is called.
func (w *waiters) enter(queue queuestate.Token, node storage.NodeID) (leave func()) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.pruneLocked(time.Now())
	if w.byQueue == nil {
		w.byQueue = map[queuestate.Token]map[storage.NodeID]waiter{}
	}
	if w.byQueue[queue] == nil {
		w.byQueue[queue] = map[storage.NodeID]waiter{}
	}

	nodes := w.byQueue[queue]
	nodes[node] = waiter{polls: nodes[node].polls + 1}
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		nodes[node] = waiter{nodes[node].polls - 1, time.Now()}
	}
}

// pruneLocked forgets the nodes that no longer wait, at most once in pollTime.
func (w *waiters) pruneLocked(now time.Time) {
	if now.Sub(w.pruned) < pollTime {
		return
	}

	w.pruned = now
	for queue, nodes := range w.byQueue {
		maps.DeleteFunc(nodes, func(_ storage.NodeID, n waiter) bool { return !n.waits(now) })
		if len(nodes) == 0 {
			delete(w.byQueue, queue)
		}
	}
}

// some returns up to n of the nodes that wait for a queue.
func (w *waiters) some(queue queuestate.Token, n int) (found []storage.NodeID) {
	w.mu.Lock()
	defer w.mu.Unlock()

	now := time.Now()
	for node, state := range w.byQueue[queue] {
		if len(found) == n {
			break
		}
		if state.waits(now) {
			found = append(found, node)
		}
	}
	return found
}

// withheld holds, for each node, the rising offsets of the ready records that it is not to lease now.
type withheld map[storage.NodeID][]storage.Offset

// withheld returns the records of q that are withheld. The result is complete for the node asking, and for
// all nodes that wait.
func (s *server) withheld(q *queuestate.Queue, asking storage.NodeID) withheld {
	if !q.HasRetries() {
		return nil
	}

	// With one more than a job can have failed on, further nodes would not change the result. A node
	// that waits alone is withheld nothing, which spares a backlog of retries the search below.
	waiting := s.waiters.some(q.ID, maxFailedNodes+1)
	if !slices.ContainsFunc(waiting, func(node storage.NodeID) bool { return node != asking }) {
		return nil
	}

	all := withheld{}
	for offset := range q.Retries() {
		failed := s.lastErrors.get(s.failedJob(q.ID, offset)).nodes
		for _, node := range passedOver(failed, waiting) {
			all[node] = append(all[node], offset)
		}
	}
	return all
}

// passedOver returns the nodes that are not to get a retry, because a better one waits. failed holds the nodes where
// the job has failed, the latest last. waiting must not be empty.
func passedOver(failed, waiting []storage.NodeID) []storage.NodeID {
	best := len(failed)
	for _, node := range waiting {
		best = min(best, slices.Index(failed, node)) // -1 if the job has not failed there
	}
	return failed[best+1:]
}

// withheldFrom returns the records of q that a request may not lease. Only workers are withheld any, because
// ReceiveWithin promises to find the records that are there.
func (s *server) withheldFrom(r *request, q *queuestate.Queue) []storage.Offset {
	if !r.fromWorkers() {
		return nil
	}
	return s.withheld(q, r.node)[r.node]
}
