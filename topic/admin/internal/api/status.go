package api

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele"
)

// StatusAnswer is what a node knows of itself, as it travels.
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
	// Known are all partitions of the cluster, as the node knows them.
	Known []PartitionInfo `json:"known"`
	// Leaving are the members that are taken out, as the node knows.
	Leaving []LeavingInfo `json:"leaving,omitempty"`
}

// LeavingInfo is a member on its way out.
type LeavingInfo struct {
	Name    string      `json:"name"`
	Next    string      `json:"next,omitempty"` // what is to be done, as far as the node knows
	Blocked []BlockInfo `json:"blocked,omitempty"`
}

// PartitionInfo is a partition, wherever it is.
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
	// HighWatermark is the first offset that may not be read yet; of the
	// metadata, which have no offsets, the index of the last entry applied.
	HighWatermark int64  `json:"high_watermark"`
	Error         string `json:"error,omitempty"`           // why the replica is not open
	Waits         string `json:"retention_waits,omitempty"` // why nothing is removed that may be due
}

func LeavingOf(leaving []stele.Progress) (all []LeavingInfo) {
	for _, l := range leaving {
		all = append(all, LeavingInfo{l.Name, l.Next(), BlocksOf(l.Blocked)})
	}
	return all
}

// KnownPartitions are the partitions of one topic, or if it has no name of all.
func KnownPartitions(topics []stele.Topic, lost []stele.TopicPartition, names map[stele.NodeID]string, only string) []PartitionInfo {
	all := []PartitionInfo{}
	for _, t := range topics {
		for _, p := range t.Partitions {
			if only != "" && t.Name != only {
				continue
			}

			info := PartitionInfo{
				Topic:     t.Name,
				Partition: p.Index,
				Group:     uint64(p.Group),
				Lost:      slices.Contains(lost, stele.TopicPartition{Topic: t.Name, Partition: p.Index}),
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
		Topic:         g.Topic,
		Partition:     g.Partition,
		Incarnation:   g.Incarnation.String(),
		Group:         uint64(g.Group),
		Replica:       uint64(g.Replica),
		Role:          g.Role.String(),
		Term:          uint64(g.Term),
		Leader:        names[g.Leader],
		Readable:      g.Readable,
		Start:         int64(g.Start),
		HighWatermark: int64(g.HighWatermark),
		Waits:         g.RetentionWaits,
	}
	if g.Err != nil {
		line.Error = g.Err.Error()
	}
	return line
}

// A MetricsToken is a bearer token that allows only GET /metrics.
type MetricsToken struct {
	Token string `json:"token"`
}
