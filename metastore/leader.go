package metastore

import "github.com/stelelog/stele/raftlog"

// Leader returns the metadata leader as known to this node, or 0. There is none on a follower
// without leader contact for one election timeout, on a leader without quorum contact for two,
// and after the local metadata has failed. changed is closed when the leader may have changed
// or the metadata fails.
func (s *Store) Leader() (leader raftlog.NodeID, changed <-chan struct{}) {
	changed = s.leaderChange() // before reading the status, so that no change is missed
	if s.Failed() != nil {
		return 0, changed
	}
	if r := s.group.Status().Leader; r != 0 {
		for _, m := range s.Members() {
			if m.Replica == r {
				leader = m.Node
			}
		}
	}
	return leader, changed
}

// Group returns the local replica of the metadata group, for configuration changes and
// leadership transfers. Do not propose commands to it directly. Do not keep the result:
// installing a snapshot closes and replaces the replica.
func (s *Store) Group() *raftlog.Group {
	g, _ := s.group.now.Load().group.(*raftlog.Group)
	return g
}

// GroupStatus returns this node's view of the metadata group.
func (s *Store) GroupStatus() raftlog.Status { return s.group.Status() }
