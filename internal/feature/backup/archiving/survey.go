package archiving

import (
	"context"
	"slices"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// An Entry identifies the last committed entry of a partition.
type Entry struct {
	Term  storage.Term // of the leader
	Index storage.Index
}

// A view is a replica's status. The zero view stands for a replica that is not open.
type view struct {
	replica storage.ReplicaID
	Entry                       // its term and applied index
	voters  []storage.ReplicaID // only from an active leader with nothing in progress
}

// A Survey finds the last committed entries of partitions with one request per node. Unlike a
// linearizable read, it wakes none of them. It is not safe for concurrent use.
type Survey struct {
	*Member
	silent map[storage.NodeID]bool // nodes that have failed to respond, and are not asked again
}

// NewSurvey returns a Survey, which should be used for a few seconds only.
func (m *Member) NewSurvey() *Survey { return &Survey{m, map[storage.NodeID]bool{}} }

// Committed returns, for some of the partitions, an entry that is committed and that no entry
// acknowledged before the call follows.
func (s *Survey) Committed(ctx context.Context, partitions []ext.Partition) map[ext.Partition]Entry {
	byNode := map[storage.NodeID][]ext.Partition{}
	for _, p := range partitions {
		for _, node := range s.replicasOf(p) {
			if !s.silent[node] {
				byNode[node] = append(byNode[node], p)
			}
		}
	}

	requests := map[storage.NodeID][]byte{}
	for node, asked := range byNode {
		requests[node] = appendPartitions(newRequest(opSurvey), asked)
	}
	responses, _ := s.callEach(ctx, callAllTimeout, requests)

	views := map[ext.Partition][]view{}
	for node, asked := range byNode {
		got, err := decodeViews(responses[node])
		s.silent[node] = err != nil || len(got) != len(asked)
		if s.silent[node] {
			continue
		}
		for i, p := range asked {
			views[p] = append(views[p], got[i])
		}
	}

	entries := map[ext.Partition]Entry{}
	for p, all := range views {
		if e, ok := committed(all); ok {
			entries[p] = e
		}
	}
	return entries
}

// committed applies the rule of a linearizable read to views that were taken after the read began.
// If a majority of a leader's voters is still in its term, no other leader had been elected by then,
// and the leader has applied all that it had acknowledged.
func committed(views []view) (Entry, bool) {
	i := slices.IndexFunc(views, func(v view) bool { return len(v.voters) > 0 })
	if i < 0 {
		return Entry{}, false
	}

	leader := views[i]
	agree := 0
	for _, v := range views {
		if v.Term > leader.Term || v.Index > leader.Index {
			return Entry{}, false
		}
		if v.Term == leader.Term && slices.Contains(leader.voters, v.replica) {
			agree++
		}
	}
	return leader.Entry, agree > len(leader.voters)/2
}

func (m *Member) views(partitions []ext.Partition) []view {
	views := make([]view, len(partitions))
	for i, p := range partitions {
		r := m.replica(p)
		if r == nil {
			continue
		}
		s := r.Group.Status()
		if s.Failed != nil {
			continue
		}

		views[i] = view{replica: s.Replica, Entry: Entry{s.Term, s.Applied}}
		if s.Role == raftlog.RoleLeaderActive && s.Applied == s.Last && !s.ConfPending && len(s.Conf.VotersOutgoing) == 0 {
			views[i].voters = s.Conf.Voters
		}
	}
	return views
}
