package api

import (
	"fmt"
	"time"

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

// ParsePosition is like ParseFrom, but also accepts a time and has no default.
func ParsePosition(s string) (stele.Start, error) {
	if t, err := time.Parse(time.RFC3339, s); err == nil {
		return stele.FromTime(t), nil
	}
	start, err := ParseFrom(s)
	if err != nil || s == "" {
		return start, fmt.Errorf("position %q: want start, end, an offset or an RFC 3339 time", s)
	}
	return start, nil
}
