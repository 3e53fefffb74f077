package metrics

import (
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// underReplicated counts the partitions with too few replicas on live nodes.
func underReplicated(s *metastore.Store) (n int) {
	alive := map[raftlog.NodeID]bool{}
	for _, m := range s.Members() {
		alive[m.Node] = !m.Liveness.Dead
	}
	for _, t := range s.Topics() {
		for _, p := range t.Partitions {
			var live uint32
			for _, a := range p.Replicas {
				if alive[a.Node] {
					live++
				}
			}
			if live < t.Config.Replicas && t.State.Kept() {
				n++
			}
		}
	}
	return n
}
