package topictest

import (
	"fmt"
	"time"

	"github.com/stelelog/stele"
)

// A view is what one node believes about a raft group.
type view struct {
	leader stele.NodeID
	voters int // 0 if the node has no voting replica
}

// Leader waits until a partition has a leader that a majority of its replicas
// can reach, and returns that node's number.
func (c *Cluster) Leader(topic string, partition uint32) int {
	c.t.Helper()
	return c.waitLeader(fmt.Sprintf("partition %d of topic %q", partition, topic), func(n *stele.Node) view {
		for _, t := range n.Topics() {
			if t.Name != topic || uint(partition) >= uint(len(t.Partitions)) {
				continue
			}
			for _, p := range n.Status().Partitions {
				if p.Incarnation == t.Incarnation && p.Partition == partition && !p.Target {
					return view{p.Leader, len(t.Partitions[partition].Replicas)}
				}
			}
		}
		return view{}
	})
}

// MetadataLeader is like Leader, for the cluster's metadata.
func (c *Cluster) MetadataLeader() int {
	c.t.Helper()
	return c.waitLeader("the metadata", func(n *stele.Node) view {
		s := n.Status()
		for _, m := range n.Members() {
			if m.Node == s.Node && m.Seat == stele.SeatVoter {
				return view{s.MetadataLeader, len(s.Metadata.Conf.Voters)}
			}
		}
		return view{}
	})
}

// waitLeader counts followers because a leader that was just isolated still
// reports itself as the leader.
func (c *Cluster) waitLeader(group string, viewOf func(*stele.Node) view) int {
	c.t.Helper()
	for deadline := time.Now().Add(waitLimit); time.Now().Before(deadline); time.Sleep(pollInterval) {
		views := map[int]view{}
		for _, i := range c.running() {
			views[i] = viewOf(c.Node(i))
		}

		for i, own := range views {
			if own.voters == 0 || own.leader != c.Node(i).Status().Node {
				continue
			}
			votes := 0
			for j, v := range views {
				if v.leader == own.leader && c.connected(i, j) {
					votes++
				}
			}
			if votes > own.voters/2 {
				return i
			}
		}
	}

	c.t.Fatalf("topictest: no leader for %s after %v: it does not exist or has no quorum", group, waitLimit)
	return -1
}
