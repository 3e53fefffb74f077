package copystate

import (
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/internal/ext"
)

// Redrive is set in the channels of the streams that return dead letters.
const Redrive = 1 << 63

// Classify reports to n what a client needs to make a call of Offer. It may only redrive: by
// advancing another stream, it would make the target drop the records of other users.
func Classify(n *permit.Needs, p ext.Partition, request []byte) {
	d := codec.NewDecoder(request, errMalformed)
	v := d.Version(offerVersion)
	switch span := readSpan(&d); {
	case n.Fail(d.Err()):
	case v != offerVersion || span.Stream.Channel&Redrive == 0:
		n.MembersOnly()
	case span.First == Mark{}: // it only asks for the last mark
		n.Topic(auth.Describe, p.Incarnation)
	default:
		if n.Log(auth.Read, span.Stream.Source.Incarnation).Topic == "" { // coordinators and schedulers use any channel
			n.MembersOnly()
		}
		n.Topic(auth.Write, p.Incarnation)
	}
}
