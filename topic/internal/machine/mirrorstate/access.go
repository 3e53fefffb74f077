package mirrorstate

import (
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/internal/ext"
)

// Classify reports to n what a client needs to send a request.
func Classify(n *permit.Needs, p ext.Partition, request []byte) {
	_, request, err := unsign(request)
	if n.Fail(err) {
		return
	}

	d := newDecoder(request)
	switch op := d.Byte(); {
	case n.Fail(d.Err()):
	case op == opList:
		n.Topic(auth.Describe, p.Incarnation)
	case op == opOrigin, op == opFingerprint:
		n.Topic(auth.Read, p.Incarnation)
	case op == opForget, op == opSetOrigin:
		n.Topic(auth.Alter, p.Incarnation)
	default:
		n.Topic(auth.Write, p.Incarnation)
	}
}
