package api

import (
	"fmt"

	"github.com/stelelog/stele"
)

// Group describes a consumer group.
type Group struct {
	Name        string           `json:"name"`
	Lag         int64            `json:"lag"`
	Rebalancing bool             `json:"rebalancing"`
	Members     []GroupMember    `json:"members"`
	Partitions  []GroupPartition `json:"partitions"`
}

// GroupMember is stele.GroupMember with JSON names.
type GroupMember struct {
	ID   uint64       `json:"id"`
	Name string       `json:"name"`
	Node stele.NodeID `json:"node"`
}

// GroupPartition is stele.GroupPartition with JSON names.
type GroupPartition struct {
	Topic     string       `json:"topic"`
	Partition uint32       `json:"partition"`
	Member    uint64       `json:"member"`
	Offset    stele.Offset `json:"offset"`
	Start     stele.Offset `json:"start"`
	End       stele.Offset `json:"end"`
	Lag       int64        `json:"lag"`
}

// Owner names the member that has a partition, or returns "-".
func (g Group) Owner(p GroupPartition) string {
	for _, m := range g.Members {
		if m.ID == p.Member {
			return fmt.Sprintf("%s/%d", m.Name, m.ID)
		}
	}
	return "-"
}

// A BatchLine ends a batch of a group's records, if the request has asked for confirmations.
type BatchLine struct {
	Batch string `json:"batch"` // the ID to confirm
}
