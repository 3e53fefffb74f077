package group

import (
	"github.com/stelelog/stele/storage"
)

// Info describes a group.
type Info struct {
	Name        string
	Members     []Member    // in order of joining
	Partitions  []Partition // by topic name and index
	Lag         int64       // sum over Partitions
	Rebalancing bool        // a partition waits to be released by its owner
}

// Member describes a consumer in a group.
type Member struct {
	ID   uint64 // changes when the consumer rejoins after its session expired
	Name string
	Node storage.NodeID
}

// Partition describes a group's progress in one partition.
type Partition struct {
	Topic     string
	Partition uint32
	// Member is the ID of the owner, or 0.
	Member uint64
	// Offset is the next offset to consume, or topic.NoOffset for the oldest record.
	// It is below Start if retention has passed it.
	Offset storage.Offset
	// Start and End are the partition's range. If it is unavailable, both are
	// topic.NoOffset and Lag is 0.
	Start, End storage.Offset
	// Lag counts the offsets left to consume, including holes in a compacted topic. It is
	// 0 while the group has members and none of them lists the topic.
	Lag int64
}
