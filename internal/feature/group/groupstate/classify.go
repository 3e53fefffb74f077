package groupstate

import (
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
)

// Classify reports to n what a client needs to send a request to a coordinator.
func Classify(n *permit.Needs, p ext.Partition, request []byte) {
	r, err := DecodeRequest(request)
	if n.Fail(err) {
		return
	}
	n.Coordinator(p.Incarnation)
	switch r.Op {
	case OpJoin, OpLeave, OpCommit, OpMark, OpHeartbeat:
		// A member commits only for the partitions of the topics that it has joined with.
		n.Group(auth.Read, r.Group)
		for _, id := range r.Member.Topics {
			n.Topic(permit.View, id)
		}
		for _, t := range r.Topics {
			n.Topic(permit.View, t.Incarnation)
		}
	case OpReset, OpSeek, OpForget:
		n.Group(auth.Alter, r.Group)
	case OpDelete:
		n.Group(auth.Delete, r.Group)
	case OpDescribe, OpSummary:
		n.Group(auth.Describe, r.Group)
	case OpList:
		n.Overview()
	case OpRestore:
		n.Manage()
	case OpResize, OpHold, OpOverwrite, OpStore, OpErase, OpPublish, OpLoad: // of the coordinator and the Kafka listener
		n.MembersOnly()
	}
}
