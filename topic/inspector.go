package topic

import (
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Group returns the raft group of a local replica, or nil if it is not open. Only package rig calls it, for tests.
func (h brokerHost) Group(i storage.Incarnation, partition uint32) *raftlog.Group {
	if r := h.m.replica(address{Incarnation: i, Partition: partition}); r != nil {
		return r.Group
	}
	return nil
}
