package insync

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Node 5 is new, and leads the metadata. The first replica leads the partition.
func TestANewMemberPassesOnlyAReplicaThatNeedsTheNextMember(t *testing.T) {
	for name, tc := range map[string]struct {
		replicas, behind nodes
		full             raftlog.NodeID
		stranded, passes bool
	}{
		"newer members have the majority": {nodes{4, 5, 3}, nodes{3}, 3, true, true},
		"a member has room for it":        {nodes{4, 5, 3}, nodes{3}, 3, false, false},
		"its disk is not full":            {nodes{4, 5, 3}, nodes{3}, 0, true, false},
		"the majority needs an old one":   {nodes{2, 5, 3}, nodes{3}, 3, true, false},
		"the new member has no replica":   {nodes{4, 3, 2}, nodes{2}, 2, true, false},
		"the new member is behind too":    {nodes{4, 5, 3}, nodes{3, 5}, 3, true, false},
	} {
		v := cluster(5, tc.replicas)
		group := v.Topics[0].Partitions[0].Group
		leads := status.Leader{Group: group, Term: 1, Last: 10, Behind: map[raftlog.NodeID]raftlog.Index{}}
		for _, node := range tc.behind {
			leads.Behind[node] = 5
		}

		reports := reportsByNode{}
		for i, m := range v.Members {
			r := status.Report{Readiness: "ready", Following: []raftlog.GroupID{group}, LeadsMetadata: m.Node == 5, Outlook: &status.Outlook{}}
			if tc.stranded {
				r.Outlook.Stranded = []raftlog.GroupID{group}
			}
			if m.Node == tc.replicas[0] {
				r.Leaders = []status.Leader{leads}
			}
			if m.Node == tc.full {
				v.Members[i].Liveness.Impairment = metastore.DiskFull
			}
			reports[m.Node] = r
		}

		s := sampleOf(v, reports)
		missing := fleet{View: v, self: 5, role: newMember, first: s, last: s}.lagging()
		require.Equal(t, tc.passes, missing == "", "%s: %s", name, missing)
	}
}
