package departure

import (
	"sync"
	"time"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// DefaultNotice is how long a draining node fails its ready probe before it refuses writes, so that
// load balancers can stop sending them. A node that has never passed the probe gives no notice.
const DefaultNotice = 5 * time.Second

// StillAccepting is the backlog of a draining node that has not stopped its producers. It is
// reported as known and not empty, because a forced decommission does not wait for an unknown one.
const StillAccepting = 1

// Gate stops and resumes produce requests as the node's decommissioning state changes. Its
// mutex makes reading the state and acting on it atomic, so that a stale read cannot undo a
// newer decision.
type Gate struct {
	Notice time.Duration // set before the first use, and then guarded by mu

	mu       sync.Mutex
	closesAt time.Time // zero unless the node is draining and has no replicas
	probed   time.Time // see NoteProbe
}

type memberSource interface {
	Member(raftlog.NodeID) (metastore.Member, bool)
	Load(raftlog.NodeID) (replicas, leads uint64, err error)
}

type drainer interface {
	Drain() uint64
	Undrain()
}

// Backlog stops produce requests if the node is draining and its notice has passed, and returns the
// bytes of those still in flight.
func (d *Gate) Backlog(members memberSource, topics drainer, self raftlog.NodeID) (draining bool, bytes uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if !d.updateLocked(members, topics, self) {
		return false, 0
	}
	if d.closesAt.IsZero() || time.Now().Before(d.closesAt) {
		return true, StillAccepting
	}
	return true, topics.Drain()
}

// Update follows a change of the metadata.
func (d *Gate) Update(members memberSource, topics drainer, self raftlog.NodeID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.updateLocked(members, topics, self)
}

// updateLocked starts the notice once a draining node's last replica has left, and reopens the gate
// after a cancellation.
func (d *Gate) updateLocked(members memberSource, topics drainer, self raftlog.NodeID) (draining bool) {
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
		d.closesAt = time.Now()
		if !d.probed.IsZero() { // however long ago, because some load balancers probe rarely
			d.closesAt = d.closesAt.Add(d.Notice)
		}
	}
	return true
}

// NoteProbe records that the node has passed its ready probe.
func (d *Gate) NoteProbe() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.probed = time.Now()
}

// SkipNeedlessNotice drops the notice, unless a recent probe shows that a load balancer sends requests here.
func (d *Gate) SkipNeedlessNotice() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.probed) >= d.Notice {
		d.Notice = 0
	}
}

// Closing reports whether the node refuses produce requests, or soon will.
func (d *Gate) Closing() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return !d.closesAt.IsZero()
}
