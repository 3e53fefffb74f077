package mirrorstate

import (
	"errors"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
)

var errOtherStream = errors.New("the request is about another stream than the one that has signed it")

// Classify reports to n what a client needs to send a request.
func Classify(n *permit.Needs, p ext.Partition, request []byte) {
	sender, request, err := unsign(request)
	if n.Fail(err) {
		return
	}

	d := newDecoder(request)
	switch op := d.Byte(); {
	case n.Fail(d.Err()):
	case op == opList:
		n.Topic(auth.Describe, p.Incarnation)
	case op == opOrigin, op == opFingerprint, op == opLastFingerprint:
		n.Topic(permit.View, p.Incarnation)
	case op == opForget, op == opSetOrigin, op == opInherit, op == opSetGeneration:
		n.Topic(auth.Alter, p.Incarnation)
	default:
		n.Push(p.Incarnation, sender.Name, func() error { return confine(sender, op, d) })
	}
}

// confine returns an error unless a request concerns only the stream that has signed it. d is after the request's kind.
func confine(sender Stream, op byte, d *codec.Decoder) error {
	var concerned []ID
	var batches [][]byte
	switch op {
	case opFind, opGeneration:
		var id ID
		d.Fill(id[:])
		concerned = append(concerned, id)

	case opOpen:
		d.UvarintMax(maxPartitions)
		for _, s := range readStreams(d) {
			concerned = append(concerned, s.ID())
		}

	case opReport:
		for _, r := range readReports(d) {
			concerned = append(concerned, r.id)
		}

	case opAppend:
		for d.Len() > 0 && !d.Failed() {
			span, err := decodeSpan(d.Take(SpanSize))
			if err != nil {
				return err
			}
			concerned = append(concerned, span.Stream)
			batches = append(batches, d.Bytes(d.Len()))
		}

	case opSearch: // it finds only records with the sender's name
		d.Uvarint()

	case opRelatives: // they have the sender's name
	case opProbe:

	default:
		d.Failf("request %d", op)
	}
	if err := d.End(); err != nil {
		return err
	}

	own := sender.ID()
	for _, id := range concerned {
		if id != own {
			return errOtherStream
		}
	}
	return checkSourceHeaders(sender.Name, batches)
}
