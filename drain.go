package stele

import (
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
)

// drainNotice is how long a draining node fails its ready probe before it refuses writes, so that
// load balancers can stop sending them.
const drainNotice = 5 * time.Second

// backlog returns a function that reports whether this node is draining, and the bytes of
// accepted records that it has not yet acknowledged or delivered.
func (p *parts) backlog(self NodeID) func() (draining bool, count uint64) {
	return func() (bool, uint64) {
		draining, bytes := p.gate.backlog(p.meta, p.topics, self)
		if draining && bytes != stillAccepting {
			bytes += p.ingress.Drain()
		}
		return draining, bytes
	}
}

// stillAccepting is the backlog of a draining node that has not stopped its producers. It is
// reported as known and not empty, because a forced decommission does not wait for an unknown one.
const stillAccepting = 1

// drainGate stops and resumes produce requests as the node's decommissioning state changes. Its
// mutex makes reading the state and acting on it atomic, so that a stale read cannot undo a
// newer decision.
type drainGate struct {
	notice time.Duration

	mu       sync.Mutex
	closesAt time.Time // zero unless the node is draining and has no replicas
}

type memberSource interface {
	Member(NodeID) (metastore.Member, bool)
	Load(NodeID) (replicas, leads uint64, err error)
}

type drainer interface {
	Drain() uint64
	Undrain()
}

// backlog stops produce requests if the node is draining and its notice has passed, and returns the
// bytes of those still in flight.
func (d *drainGate) backlog(members memberSource, topics drainer, self NodeID) (draining bool, bytes uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if !d.updateLocked(members, topics, self) {
		return false, 0
	}
	if d.closesAt.IsZero() || clock.System().Now().Before(d.closesAt) {
		return true, stillAccepting
	}
	return true, topics.Drain()
}

// update follows a change of the metadata.
func (d *drainGate) update(members memberSource, topics drainer, self NodeID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.updateLocked(members, topics, self)
}

// updateLocked starts the notice once a draining node's last replica has left, and reopens the gate
// after a cancellation.
func (d *drainGate) updateLocked(members memberSource, topics drainer, self NodeID) (draining bool) {
	m, ok := members.Member(self)
	switch {
	case !ok:
		return false
	case !m.Liveness.Draining():
		d.closesAt = time.Time{}
		topics.Undrain()
		return false
	}

	if replicas, _, err := members.Load(self); err == nil && replicas == 0 && d.closesAt.IsZero() {
		d.closesAt = clock.System().Now().Add(d.notice)
	}
	return true
}

// closing reports whether the node refuses produce requests, or soon will.
func (d *drainGate) closing() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return !d.closesAt.IsZero()
}
