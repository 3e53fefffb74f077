package stele

import (
	"github.com/stelelog/stele/internal/status"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// NodeID names one life of one data directory in a cluster.
type NodeID = storage.NodeID

// ClusterID names a cluster, for all time.
//
// Methods: [storage.ClusterID.IsZero].
type ClusterID = storage.ClusterID

// GroupStatus is one replica's view of its raft group.
type GroupStatus = raftlog.Status

// PartitionStatus is the status of one partition replica on this node.
type PartitionStatus = topic.PartitionStatus

// Status is what a node knows of itself. It is a snapshot; what it points to
// must not be changed.
type Status struct {
	Name      string
	Addr      string
	Node      NodeID // 0 until the node is part of a cluster
	ClusterID ClusterID
	Readiness Readiness
	Disk      DiskStatus

	MetadataLeader NodeID // 0: none in view
	Metadata       GroupStatus
	// MetadataDamage is why some of the metadata's log on this node cannot be read,
	// while it cannot: it is being got again from another member.
	MetadataDamage error
	Partitions     []PartitionStatus // of the replicas on this node
	// Lost are the partitions, of any node, of which a forced recovery left no replica,
	// as this node knows: nothing but deleting their topics helps.
	Lost []TopicPartition
	// Recoveries are the forced recoveries that the cluster went through, by epoch, as
	// this node knows: nodes that differ in the plan of one are of two clusters.
	Recoveries []Recovery
}

// Status returns what the node knows of itself, without asking others.
func (n *Node) Status() Status {
	id := n.store.Identity()
	s := Status{Name: n.cfg.Name, Addr: n.Addr(), Node: id.Node, ClusterID: id.ClusterID, Readiness: n.Readiness(), Disk: n.diskStatus()}
	if p := n.parts.Load(); p != nil {
		s.MetadataLeader, _ = p.meta.Leader()
		s.Metadata, s.MetadataDamage = p.meta.GroupStatus(), p.topics.MetadataDamage()
		s.Partitions = p.topics.Status()
		s.Lost, s.Recoveries = p.lost(), p.meta.Recoveries()
	}
	return s
}

func (n *Node) statusSource() status.Source {
	s := status.Source{Cluster: n.cfg.Cluster, Node: n.store.Identity().Node, Local: n.report, Call: n.net.Call}
	if p := n.parts.Load(); p != nil {
		s.Topics = p.meta.Topics()
	}
	return s
}

// report describes the node for the status page of any member.
func (n *Node) report() (r status.Report) {
	ready := n.Readiness()
	if p := n.parts.Load(); p != nil {
		r = p.topics.Internals().Status()
		r.LeadsMetadata = ready.Ready() && p.meta.GroupStatus().Role.IsLeader()
	}
	r.Readiness, r.Reason, r.DiskFree = string(ready.Code), ready.Reason, n.diskStatus().Free
	for _, l := range n.net.Links() {
		if l.Via != "" {
			r.Relays = append(r.Relays, l.Via)
		}
	}
	return r
}

// lost are the partitions of which a forced recovery left no replica.
func (p *parts) lost() (all []TopicPartition) {
	gone := map[raftlog.GroupID]bool{}
	for _, r := range p.meta.Recoveries() {
		for _, g := range r.Lost {
			gone[g] = true
		}
	}
	if len(gone) == 0 {
		return nil
	}
	for _, t := range p.meta.Topics() {
		for _, part := range t.Partitions {
			if gone[part.Group] {
				all = append(all, TopicPartition{Topic: t.Name, Partition: part.Index})
			}
		}
	}
	return all
}
