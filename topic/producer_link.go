package topic

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/forward"
)

// versionOfForward is the cluster version that forward requests need.
const versionOfForward = 4

// link combines a producer's batches for one remote node into forward requests.
// Its lock comes after a lane's and before the producer's.
type link struct {
	p    *Producer
	node storage.NodeID
	last atomic.Uint64 // id of the latest request, until it has a response

	mu struct {
		sync.Mutex
		due      []*lane   // to be pumped for the next request
		attempts []attempt // for the next request
		running  bool      // dispatch is forming requests
	}
}

// canForward reports whether all nodes understand forward requests.
func (p *Producer) canForward() bool {
	if !p.forwards.Load() && p.m.cfg.Meta.ClusterVersion() >= versionOfForward {
		p.forwards.Store(true)
	}
	return p.forwards.Load()
}

// linkLocked returns the producer's link to a node.
func (l *lane) linkLocked(node storage.NodeID) *link {
	if k := l.mu.link; k != nil && k.node == node {
		return k
	}
	p := l.p
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.links[node] == nil {
		p.mu.links[node] = &link{p: p, node: node}
	}
	l.mu.link = p.mu.links[node]
	return l.mu.link
}

// schedule has l pumped just before the next request is formed.
func (k *link) schedule(l *lane) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.due = append(k.mu.due, l)
	k.startLocked()
}

// send adds a batch to the next request.
func (k *link) send(a attempt) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.attempts = append(k.mu.attempts, a)
	k.startLocked()
}

func (k *link) startLocked() {
	if !k.mu.running && len(k.mu.due)+len(k.mu.attempts) > 0 {
		k.mu.running = k.p.spawn(k.dispatch)
	}
}

// dispatch sends everything that is ready, in as few requests as possible.
func (k *link) dispatch() {
	var last *exchange
	for attempts := k.gather(); len(attempts) > 0; {
		if last != nil {
			k.p.spawn(last.run)
		}
		n := requestLen(attempts)
		last, attempts = k.newExchange(attempts[:n]), attempts[n:]
	}
	k.mu.Lock()
	k.mu.running = false
	k.startLocked()
	k.mu.Unlock()
	if last != nil {
		last.run()
	}
}

// gather pumps the lanes that are due and takes the batches to send.
func (k *link) gather() []attempt {
	k.mu.Lock()
	due := k.mu.due
	k.mu.due = nil
	k.mu.attempts = slices.Grow(k.mu.attempts, len(due))
	k.mu.Unlock()
	for _, l := range due {
		if l.hasLargeBatch() {
			l.turn() // compresses in parallel
		} else {
			l.pump()
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	attempts := k.mu.attempts
	k.mu.attempts = nil
	return attempts
}

// requestLen returns how many attempts from the front share a request, which grows
// no larger than a single batch may.
func requestLen(attempts []attempt) int {
	size := 0
	for i := range attempts {
		size += len(attempts[i].data) + forward.BatchOverhead
		if i > 0 && size > attempts[0].lane.limit || i == forward.MaxBatches {
			return i
		}
	}
	return len(attempts)
}
