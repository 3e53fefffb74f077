package copystate

import (
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
)

// Redrive is set in the channels of the streams that return dead letters.
const Redrive = 1 << 63

// Classify reports to n what a client needs to make a call of Offer or of a Remote. It may only
// redrive: by advancing another stream, it would make the target drop the records of other users.
func Classify(n *permit.Needs, p ext.Partition, request []byte) {
	if isLedgerRequest(request) {
		classifyLedger(n, p, request)
		return
	}

	d := codec.NewDecoder(request, errMalformed)
	v := d.Version(offerVersion)
	switch span := readSpan(&d); {
	case n.Fail(d.Err()):
	case v != offerVersion || span.Stream.Channel&Redrive == 0:
		n.MembersOnly()
	case span.First == Mark{}: // it only asks for the last mark
		n.Topic(auth.Describe, p.Incarnation)
	default:
		classifyRedrive(n, p, span.Stream)
	}
}

func classifyLedger(n *permit.Needs, p ext.Partition, request []byte) {
	switch r, err := decodeLedgerRequest(request); {
	case n.Fail(err):
	case r.op == opRead || r.op == opPeek:
		n.Topic(auth.Describe, p.Incarnation)
	case r.op == opRedrive || r.op == opDiscard: // a redrive of an empty record would discard a letter too
		classifyRedrive(n, p, r.stream)
	case r.op == opMerge: // by a restore
		n.Manage()
	default:
		n.MembersOnly()
	}
}

func classifyRedrive(n *permit.Needs, p ext.Partition, stream Stream) {
	if n.Log(auth.Read, stream.Source.Incarnation).Topic == "" { // coordinators and schedulers use any channel
		n.MembersOnly()
	}
	n.Topic(auth.Write, p.Incarnation)
}
