package api

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele"
)

// StatusAnswer is the JSON form of a node's status.
type StatusAnswer struct {
	Name      string `json:"name"`
	Addr      string `json:"addr"`
	ID        uint64 `json:"id"` // 0: not part of a cluster yet
	Cluster   string `json:"cluster"`
	ClusterID string `json:"cluster_id"`
	// Recoveries are the forced recoveries that the node knows of, by epoch.
	Recoveries []RecoveryInfo      `json:"recoveries,omitempty"`
	Code       stele.ReadinessCode `json:"code"`
	Reason     string              `json:"reason,omitempty"`
	Members    []MemberAnswer      `json:"members"`
	Groups     []GroupAnswer       `json:"groups"` // the metadata first
	// Known lists all partitions of the cluster, from the node's metadata.
	Known []PartitionInfo `json:"known"`
	// Leaving lists the members that are being decommissioned.
	Leaving []LeavingInfo `json:"leaving,omitempty"`
}

// LeavingInfo is a member that is being decommissioned.
type LeavingInfo struct {
	Name    string      `json:"name"`
	Next    string      `json:"next,omitempty"` // the next step, as far as the node knows
	Blocked []BlockInfo `json:"blocked,omitempty"`
}

// PartitionInfo describes the placement of a partition.
type PartitionInfo struct {
	Topic     string   `json:"topic"`
	Partition uint32   `json:"partition"`
	Group     uint64   `json:"group"`
	On        []string `json:"on"`             // names of the nodes that hold it
	Lost      bool     `json:"lost,omitempty"` // a forced recovery left no replica
}

type MemberAnswer struct {
	Name string `json:"name"`
	Addr string `json:"addr"`
	HTTP string `json:"http,omitempty"`
}

// GroupAnswer is the node's replica of one raft group.
type GroupAnswer struct {
	Topic       string `json:"topic,omitempty"` // empty: the metadata
	Partition   uint32 `json:"partition"`
	Incarnation string `json:"incarnation,omitempty"`
	Group       uint64 `json:"group"`
	Replica     uint64 `json:"replica"`
	Role        string `json:"role"`
	Term        uint64 `json:"term"`
	Leader      string `json:"leader,omitempty"` // name of its node; empty: none is known
	Readable    bool   `json:"readable"`
	Start       int64  `json:"start"`
	// HighWatermark is the offset after the last readable record. For the metadata, which has
	// no offsets, it is the applied index.
	HighWatermark int64  `json:"high_watermark"`
	Error         string `json:"error,omitempty"`           // why the replica is not open
	Waits         string `json:"retention_waits,omitempty"` // why retention is paused
}

func LeavingOf(leaving []stele.Progress) (all []LeavingInfo) {
	for _, l := range leaving {
		all = append(all, LeavingInfo{l.Name, l.Next(), BlocksOf(l.Blocked)})
	}
	return all
}

// KnownPartitions returns the partitions of a topic, or of all topics if the name is empty.
func KnownPartitions(topics []stele.Topic, lost []stele.TopicPartition, names map[stele.NodeID]string, only string) []PartitionInfo {
	all := []PartitionInfo{}
	for _, t := range topics {
		for _, p := range t.Partitions {
			if only != "" && t.Name != only {
				continue
			}
			info := PartitionInfo{
				Topic: t.Name, Partition: p.Index, Group: uint64(p.Group),
				Lost: slices.Contains(lost, stele.TopicPartition{Topic: t.Name, Partition: p.Index}),
			}
			for _, r := range p.Replicas {
				info.On = append(info.On, cmp.Or(names[r.Node], r.Node.String()))
			}
			all = append(all, info)
		}
	}
	return all
}

func PartitionAnswer(g stele.PartitionStatus, names map[stele.NodeID]string) GroupAnswer {
	line := GroupAnswer{
		Topic: g.Topic, Partition: g.Partition, Incarnation: g.Incarnation.String(), Group: uint64(g.Group),
		Replica: uint64(g.Replica), Role: g.Role.String(), Term: uint64(g.Term), Leader: names[g.Leader],
		Readable: g.Readable, Start: int64(g.Start), HighWatermark: int64(g.HighWatermark), Waits: g.RetentionWaits,
	}
	if g.Err != nil {
		line.Error = g.Err.Error()
	}
	return line
}
