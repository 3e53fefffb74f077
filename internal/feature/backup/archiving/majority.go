package archiving

import (
	"slices"

	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// voters lists the members whose votes a point needs. Observers and learners have none in the metadata.
type voters struct {
	metadata   [][]storage.NodeID // two lists during a joint change; 0 for a voter that is no member
	partitions [][]storage.NodeID
}

// voters reads the voters from the local copy of the metadata.
func (m *Member) voters() (v voters) {
	nodeOf := map[raftlog.ReplicaID]storage.NodeID{}
	for _, member := range m.Env.Meta.Members() {
		nodeOf[member.Replica] = member.Node
	}

	conf := m.Env.Meta.GroupStatus().Conf
	for _, replicas := range [][]raftlog.ReplicaID{conf.Voters, conf.VotersOutgoing} {
		var nodes []storage.NodeID
		for _, replica := range replicas {
			nodes = append(nodes, nodeOf[replica])
		}
		if len(nodes) > 0 {
			v.metadata = append(v.metadata, nodes)
		}
	}

	for _, t := range m.Env.Meta.Topics() {
		if !t.State.Kept() {
			continue
		}
		for _, p := range t.Partitions {
			var nodes []storage.NodeID
			for _, a := range p.Replicas {
				nodes = append(nodes, a.Node)
			}
			v.partitions = append(v.partitions, nodes)
		}
	}
	return v
}

func (all stages) runs(node storage.NodeID) bool {
	s, isMember := all[node]
	return isMember && s.runs()
}

func (all stages) closes(node storage.NodeID) bool { return all[node] == closing }

// needsClosing reports whether some voters of a group are closing, and the others that run are no majority.
func (all stages) needsClosing(group []storage.NodeID) bool {
	remains := func(node storage.NodeID) bool { return all.runs(node) && !all.closes(node) }
	return slices.ContainsFunc(group, all.closes) && !standing.Majority(group, remains)
}

// hasMajority reports whether the metadata has a majority for as long as the closing members run.
func (all stages) hasMajority(v voters) bool {
	return !slices.ContainsFunc(v.metadata, func(group []storage.NodeID) bool { return !standing.Majority(group, all.runs) })
}

// majorityStays reports whether the cluster goes on without the members that are closing.
func (all stages) majorityStays(v voters) bool {
	// A partition with one or two replicas survives no stop, so it would freeze the whole cluster in every restart.
	goesOffline := func(group []storage.NodeID) bool { return len(group) >= 3 && all.needsClosing(group) }

	return all.count(staying) > 0 && !slices.ContainsFunc(v.metadata, all.needsClosing) && !slices.ContainsFunc(v.partitions, goesOffline)
}

// losesMajority reports whether members are closing, and the cluster does not go on without them.
func (all stages) losesMajority(v voters) bool {
	return all.count(closing) > 0 && !all.majorityStays(v)
}
