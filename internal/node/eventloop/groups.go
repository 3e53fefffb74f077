package eventloop

import (
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// groupState holds a raft group's latest leader and term, and the failure of its local replica,
// if any.
type groupState struct {
	term   storage.Term
	leader storage.ReplicaID
	failed error
}

// groupPlacement holds a raft group's partition and replica assignments.
type groupPlacement struct {
	record.TopicPartition
	replicas []metastore.Assignment
}

// StepHook returns the hook for the raft loop, or nil if no callback needs one.
func (l *Loop) StepHook() func(*raftlog.Core, *raftlog.Effects) {
	if l.cfg.On.LeaderChanged == nil && l.cfg.On.ReplicaFailed == nil {
		return nil
	}
	return l.recordStep
}

// recordStep records the latest status of a group.
func (l *Loop) recordStep(_ *raftlog.Core, e *raftlog.Effects) {
	s := e.Status
	if s == nil {
		return
	}

	l.mu.Lock()
	last, unreported := l.mu.pending[s.Group]
	next := groupState{s.Term, s.Leader, s.Failed}
	changed := last.leader != next.leader || last.term != next.term
	if unreported && last.leader != 0 && changed {
		l.superseded.Add(1)
	}
	if next.failed == nil {
		next.failed = last.failed // not reported yet
	}
	l.mu.pending[s.Group] = next
	l.mu.Unlock()

	notify.Wake(l.wake)
}

func (l *Loop) placeMetadata(members []metastore.Member) {
	var at groupPlacement
	for _, m := range members {
		at.replicas = append(at.replicas, metastore.Assignment{Replica: m.Replica, Node: m.Node})
	}
	l.groups[raftlog.MetadataGroup] = at
}

func (l *Loop) reportGroup(id raftlog.GroupID, at groupPlacement, n groupState) {
	if id != raftlog.MetadataGroup { // its failure is reported as NodeFailed
		l.reportFailure(id, at.TopicPartition, n.failed)
	}

	last := l.leaders[id]
	if n.leader == last.leader && (n.leader == 0 || n.term == last.term) {
		return
	}
	l.leaders[id] = n

	change := LeaderChange{TopicPartition: at.TopicPartition, Term: n.term}
	for _, r := range at.replicas {
		if r.Replica == n.leader {
			change.Leader = r.Node
		}
	}
	if f := l.cfg.On.LeaderChanged; f != nil {
		l.call(LeaderChanged, func() { f(change) })
	}
}

func (l *Loop) reportFailure(id raftlog.GroupID, at record.TopicPartition, err error) {
	if err == nil {
		delete(l.failures, id)
		return
	}
	if l.failures[id] == err.Error() {
		return
	}

	l.failures[id] = err.Error()
	if f := l.cfg.On.ReplicaFailed; f != nil {
		l.call(ReplicaFailed, func() { f(ReplicaFailure{at, err}) })
	}
}
