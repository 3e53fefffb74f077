package membership

import (
	"context"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Metadata is the part of *metastore.Store that this package uses; see that type for the
// methods. They must be safe for concurrent use.
type Metadata interface {
	Barrier(ctx context.Context) error
	Leader() (raftlog.NodeID, <-chan struct{})
	Members() []metastore.Member // sorted by node ID; must not be modified
	Departures() uint64
	ClusterVersion() uint64
	NewestApplied() metastore.CommandType
	Tombstone(raftlog.Nonce) (metastore.Tombstone, bool, error)
	Load(raftlog.NodeID) (replicas, leads uint64, err error)
	Orphans() (uint64, error)

	Admit(context.Context, metastore.Admission) (metastore.Member, error)
	SetAddress(context.Context, raftlog.NodeID, raftlog.Nonce, string) error
	RecordHeartbeats(context.Context, []metastore.Heartbeat) ([]error, error)
	MarkDead(context.Context, []metastore.DeadMark) ([]error, error)
	SetDeparture(context.Context, raftlog.NodeID, raftlog.Nonce, metastore.Departure) error
	MarkLeaving(context.Context, raftlog.NodeID, raftlog.Nonce, metastore.Judged) error
	RemoveMember(context.Context, raftlog.NodeID) error
	SetVersion(context.Context, uint64) error
}

// Group is the part of the metadata's *raftlog.Group that this package uses. Installing a
// snapshot replaces a metastore.Store's group, so an implementation must look up the group on
// each call.
type Group interface {
	Status() raftlog.Status
	ChangeMembers(context.Context, raftlog.Change) error
	Resign(ctx context.Context, successors ...raftlog.ReplicaID) error
	TransferLeadership(ctx context.Context, to raftlog.ReplicaID) error
}
