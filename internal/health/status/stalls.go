package status

import (
	"fmt"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/nodename"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// StallProblems returns the problems for the stalls that a node's raft host knows of. Some are about other
// nodes, whose own reports may be too large to arrive.
func StallProblems(stalls []raftlog.ReplicationStall, members []metastore.Member, topics []metastore.Topic) (all []problem.Problem) {
	names := map[raftlog.NodeID]string{}
	for _, m := range members {
		names[m.Node] = m.Name
	}
	name := func(node raftlog.NodeID) string { return nodename.Or(names[node], node) }

	for _, s := range stalls {
		subject := problem.Subject{Node: name(s.From)}
		detail := "As a leader, its entries reached a majority too slowly or not at all, although its heartbeats arrived. " +
			"It now avoids leadership."
		if s.Group != 0 {
			var log string
			subject.Topic, log = describeGroup(s.Group, topics)
			detail = fmt.Sprintf("%s responds to heartbeats, but gets no entries of %s.", name(s.To), log)
		}
		all = append(all, problem.ReplicationStalled.Of(subject, detail))
	}
	return all
}

// describeGroup returns the topic of a raft group, if it has one, and the group's name for an operator.
func describeGroup(group raftlog.GroupID, topics []metastore.Topic) (topic, text string) {
	if group == raftlog.MetadataGroup {
		return "", "the metadata"
	}

	for _, t := range topics {
		for _, p := range t.Partitions {
			if p.Group == group {
				return t.Name, fmt.Sprintf("partition %d of %s", p.Index, t.Name)
			}
		}
	}
	return "", "a deleted topic"
}
