package repair

import (
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// metadataLog presents the metadata log as a replica with the zero address, so that it is
// verified first in each round and repaired from other members. Corruption in an entry that
// must be replayed at startup cannot be repaired this way: the node fails to start.
type metadataLog struct {
	sync.Mutex
	now *local.Replica
}

// Metadata returns the local metadata replica, with only the fields that verification and
// repair need, or nil. It returns a new one after a snapshot has replaced the log.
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

// metadataReplicas returns all members' replicas, the most likely to respond first.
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
