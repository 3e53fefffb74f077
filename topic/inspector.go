package topic

import (
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Group implements access.Inspector.
func (h brokerHost) Group(i storage.Incarnation, partition uint32) *raftlog.Group {
	if r := h.m.replica(address{Incarnation: i, Partition: partition}); r != nil {
		return r.Group
	}
	return nil
}
