package topic

import (
	"errors"
	"time"

	"github.com/stelelog/stele/internal/engine/producer/route"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// target is the presumed leader of a partition.
type target struct {
	local *replica       // set if this node leads
	node  storage.NodeID // otherwise the presumed leader, or 0
	term  storage.Term   // that leader's term, if known
	sure  bool           // not merely a guess
}

// leaderOf returns where the leader of a partition is believed to be.
func (m *Manager) leaderOf(a address, p metastore.Partition) target {
	if r := m.informed(a); r != nil {
		if r.Leads() {
			return target{local: r, sure: true}
		}
		if node, term := r.Leader(); node != m.cfg.Node {
			return target{node: node, term: term, sure: node != 0}
		}
		return target{}
	}

	node, sure := m.routes.FindOther(a, m.current(a, p), m.cfg.Node, time.Now())
	return target{node: node, sure: sure}
}

// informed returns the local replica if it participates in its group, and so learns of leaders.
// A new learner does so only once a leader has added and reached it.
func (m *Manager) informed(a address) *replica {
	r := m.replica(a)
	if r == nil {
		return nil
	}

	l := r.Lead.Load()
	left := l.Role == raftlog.RoleResigned || l.Role == raftlog.RoleRemoved
	notReached := l.Role == raftlog.RoleObserver && l.FirstTerm == 0
	if left || notReached {
		return nil
	}
	return r
}

// current returns p's placement from the local metadata, since p may be stale.
func (m *Manager) current(a address, p metastore.Partition) metastore.Partition {
	t, err := m.cfg.Meta.TopicByIncarnation(a.Incarnation)
	if err != nil || uint(a.Partition) >= uint(len(t.Partitions)) {
		return p
	}
	return t.Partitions[a.Partition]
}

// noteRoute notes how a call to a partition's leader ended.
func (m *Manager) noteRoute(a address, p metastore.Partition, node storage.NodeID, err error) {
	if m.informed(a) != nil {
		return // the local replica tracks the leader
	}

	p = m.current(a, p)
	var notLeader *raftlog.NotLeaderError
	switch {
	case err == nil:
		m.routes.Found(a, node)
	case errors.As(err, &notLeader):
		m.routes.Failed(a, p, node, time.Now(), false, notLeader)
	case raftlog.OutcomeOf(err) != raftlog.OutcomeRefused:
		m.routes.Failed(a, p, node, time.Now(), route.IsSilence(err), nil)
	}
}
