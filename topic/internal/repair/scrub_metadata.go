package repair

import (
	"slices"
	"sync"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/local"
)

// The log of the metadata is one more log on each node, and is verified and repaired as
// those of partitions are: first in each round, from the other members. It is of no
// topic: its address is zero, and nothing but frames is asked for under that. Only an
// entry that has to be applied again when the node starts cannot wait for that: the node
// does not start.
type metadataLog struct {
	sync.Mutex
	now *local.Replica
}

// Metadata returns this node's replica of the metadata, as far as it needs to be one to
// be verified, and to give frames to others; nil: it has none. It is another one after a
// snapshot has replaced the log.
func (rp *Repairer) Metadata() *local.Replica {
	g := rp.Env.Meta.Group()
	if g == nil {
		return nil
	}
	rp.metadataLog.Lock()
	defer rp.metadataLog.Unlock()
	r := rp.metadataLog.now
	if r == nil || r.Group != g {
		r = &local.Replica{ID: g.Replica(), Group: g}
		r.Lead.Store(&local.Leadership{})
		g.Log().OnDamage(func(first raftlog.Index) { rp.Suspect(r, first) })
		rp.metadataLog.now = r
	}
	r.Place.Store(&metastore.Partition{Group: raftlog.MetadataGroup, Replicas: rp.metadataReplicas()})
	return r
}

// metadataReplicas are those of all members, the likeliest to answer first.
func (rp *Repairer) metadataReplicas() (all []metastore.Assignment) {
	leader, _ := rp.Env.Meta.Leader()
	members := slices.Clone(rp.Env.Meta.Members())
	rank := func(m metastore.Member) int {
		switch {
		case m.Node == leader:
			return 0
		case !m.Liveness.Dead:
			return 1
		}
		return 2
	}
	slices.SortStableFunc(members, func(a, b metastore.Member) int { return rank(a) - rank(b) })
	for _, m := range members {
		all = append(all, metastore.Assignment{Replica: m.Replica, Node: m.Node})
	}
	return all
}

// MetadataDamage returns the known corruption of the metadata log, or nil.
func (rp *Repairer) MetadataDamage() error {
	rp.metadataLog.Lock()
	defer rp.metadataLog.Unlock()
	if r := rp.metadataLog.now; r != nil {
		if d := r.Damage.Load(); d != nil {
			return d.Reason
		}
	}
	return nil
}
