package access

import (
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// An Inspector shows tests the local replicas. The Broker of a topic.Manager is one.
type Inspector interface {
	// Group returns the raft group of a local replica, or nil if it is not open.
	Group(topic storage.Incarnation, partition uint32) *raftlog.Group
}
