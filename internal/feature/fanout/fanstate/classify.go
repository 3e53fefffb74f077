package fanstate

import (
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
)

// Classify reports to n what a client needs to send a request to a partition.
func Classify(n *permit.Needs, p ext.Partition, request []byte) {
	r, err := DecodeRequest(request)
	if n.Fail(err) {
		return
	}
	switch r.Kind {
	case KindSync: // it applies only what the metadata hold
		n.Anyone()
	case KindStatus:
		n.Topic(auth.Describe, p.Incarnation)
	case KindPosition, KindDeliver:
		n.MembersOnly()
	}
}
