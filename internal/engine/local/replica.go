package local

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Replica is the state of a local replica, apart from its state machine.
type Replica struct {
	wire.Address
	Name  string // of the topic
	Place atomic.Pointer[metastore.Partition]
	ID    storage.ReplicaID
	Group *raftlog.Group // set before the replica is published

	Lead    atomic.Pointer[Leadership]
	Changed notify.Signal // Lead or the topic's state changed
	Ending  atomic.Bool   // the topic is being deleted; appends and reads are refused

	Damage   atomic.Pointer[Damage] // nil if no corruption is known
	Repaired atomic.Int64           // bytes received to repair corruption
	Copied   atomic.Int64           // bytes received by the latest copy of the whole log
	Queued   atomic.Uint64          // how often such a copy has had to wait for a sender that is busy with others
	Sums     Sums
	Scrubbed atomic.Uint64          // the entry at which the scrub continues in its current round
	Retains  atomic.Pointer[string] // why this leader's retention is held up, or nil
	HeldBack atomic.Bool            // a hold has kept records well beyond the retention, as of the last pass as leader
	Unerased atomic.Pointer[string] // what this leader should have erased, or nil

	relocating sync.Mutex
}

// Damage describes corruption in a log.
type Damage struct {
	Reason error
	Entry  storage.Index
}

// Logger returns log with the fields that identify r.
func (r *Replica) Logger(log *zap.Logger) *zap.Logger {
	if r.IsMetadata() {
		return log.With(zap.Stringer("group", raftlog.MetadataGroup), zap.Stringer("replica", r.ID))
	}
	return log.With(zap.String("topic", r.Name), zap.Uint32("partition", r.Partition), zap.Stringer("replica", r.ID))
}

// Leadership is what a replica knows of its group's leader.
type Leadership struct {
	Role   raftlog.Role
	Term   storage.Term
	Leader storage.ReplicaID // 0 if unknown
	Failed error             // why the replica has stopped, or nil
	Conf   storage.Index     // index of the configuration entry
	Since  time.Time         // when Role or Term last changed
	// FirstTerm is the term of the first leader that the replica has known since it was opened, or 0.
	FirstTerm storage.Term
	// Learners is set if the configuration is joint or has learners.
	Learners bool
}

// Where returns the partition's placement.
func (r *Replica) Where() metastore.Partition { return *r.Place.Load() }

// Relocate updates the partition's placement. It ignores an older placement than the current one,
// since callers read the metadata at different times.
func (r *Replica) Relocate(p *metastore.Partition) {
	r.relocating.Lock()
	defer r.relocating.Unlock()
	if last := r.Place.Load(); last != nil && last.Group == p.Group && last.Generation > p.Generation {
		return
	}
	if last := r.Place.Swap(p); last == nil || last.Generation != p.Generation {
		r.Group.UpdatePeers(PeersOf(p))
	}
}

// PeersOf maps the replicas of a partition, including those that a move is adding, to their nodes.
func PeersOf(p *metastore.Partition) map[storage.ReplicaID]storage.NodeID {
	peers := make(map[storage.ReplicaID]storage.NodeID, len(p.Replicas)+1)
	for _, a := range p.Replicas {
		peers[a.Replica] = a.Node
	}
	for _, a := range p.Target.Added() {
		peers[a.Replica] = a.Node
	}
	return peers
}

// LogBytes returns the size of the replica's log, or 0 if that cannot be read.
func (r *Replica) LogBytes() (bytes int64) {
	segments, _ := r.Group.Log().Segments()
	for _, s := range segments {
		bytes += s.Bytes
	}
	return bytes
}

// Leads reports whether the replica is the leader.
func (r *Replica) Leads() bool { return r.Lead.Load().Role.IsLeader() }

// Failed returns why the replica has stopped, or nil.
func (r *Replica) Failed() error { return r.Lead.Load().Failed }

// Leader returns the leader's node, or 0 if it is unknown, and the term.
func (r *Replica) Leader() (storage.NodeID, storage.Term) {
	l := r.Lead.Load()
	return NodeOf(r.Where(), l.Leader), l.Term
}

// NodeOf returns the node of a partition's replica, which may be one that a move is adding, or 0.
func NodeOf(p metastore.Partition, id storage.ReplicaID) storage.NodeID {
	for _, a := range p.Replicas {
		if a.Replica == id {
			return a.Node
		}
	}
	for _, a := range p.Target.Added() {
		if a.Replica == id {
			return a.Node
		}
	}
	return 0
}

// IsMetadata reports whether r is the metadata group's replica.
func (r *Replica) IsMetadata() bool { return r.Address == wire.Address{} }

// NoteRetention records why retention is paused. An empty string clears the reason.
func (r *Replica) NoteRetention(why string) {
	if why == "" {
		r.Retains.Store(nil)
	} else if old := r.Retains.Load(); old == nil || *old != why {
		r.Retains.Store(&why)
	}
}

// ListsReplica reports whether a configuration lists a replica.
func ListsReplica(c *storage.ConfState, r storage.ReplicaID) bool {
	return slices.Contains(slices.Concat(c.Voters, c.Learners, c.VotersOutgoing, c.LearnersNext), r)
}

// ForeignMarker returns the MarkerError in err if it shows that a directory's marker file names a
// different owner than expected, and otherwise nil.
func ForeignMarker(err error) *storage.MarkerError {
	if marker, ok := errors.AsType[*storage.MarkerError](err); ok && marker.Kind != "" {
		return marker
	}
	return nil
}
