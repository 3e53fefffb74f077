package metastore

import (
	"context"
	"sync/atomic"

	"github.com/stelelog/stele/raftlog"
)

// group is the subset of *raftlog.Group that the store uses.
type group interface {
	ProposeIn(term raftlog.Term, data []byte, done func(raftlog.Proposal))
	ReadIndex(ctx context.Context) (raftlog.Index, error)
	Status() raftlog.Status
	UpdatePeers(map[raftlog.ReplicaID]raftlog.NodeID)
	State(ctx context.Context) (raftlog.ReplicaState, error)
	TrimLog(upTo raftlog.Index, limit, keep int64) error
}

// openedGroup forwards to the store's current raft group. Installing a snapshot closes and
// reopens the group. Calls that reach the closed group fail with the outcome Retry.
type openedGroup struct{ now atomic.Pointer[opening] }

type opening struct{ group }

func (o *openedGroup) set(g group) { o.now.Store(&opening{g}) }

func (o *openedGroup) ProposeIn(term raftlog.Term, data []byte, done func(raftlog.Proposal)) {
	o.now.Load().ProposeIn(term, data, done)
}

func (o *openedGroup) ReadIndex(ctx context.Context) (raftlog.Index, error) {
	return o.now.Load().ReadIndex(ctx)
}

func (o *openedGroup) Status() raftlog.Status { return o.now.Load().Status() }

func (o *openedGroup) UpdatePeers(peers map[raftlog.ReplicaID]raftlog.NodeID) {
	o.now.Load().UpdatePeers(peers)
}

func (o *openedGroup) State(ctx context.Context) (raftlog.ReplicaState, error) {
	return o.now.Load().State(ctx)
}

// TrimLog does nothing during the first open, when the state machine may already be applying
// entries.
func (o *openedGroup) TrimLog(upTo raftlog.Index, limit, keep int64) error {
	if g := o.now.Load(); g != nil {
		return g.TrimLog(upTo, limit, keep)
	}
	return nil
}
