package mirrorstate

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/internal/ext"
)

// Classify reports to n what a client needs to send a request.
func Classify(n *permit.Needs, p ext.Partition, request []byte) {
	d := newDecoder(request)
	switch op := d.Byte(); {
	case n.Fail(d.Err()):
	case op == opList:
		n.Topic(auth.Describe, p.Incarnation)
	case op == opForget:
		n.Topic(auth.Alter, p.Incarnation)
	default:
		n.Topic(auth.Write, p.Incarnation)
	}
}

// Serve answers a request.
func Serve(ctx context.Context, l ext.Appender, request []byte) ([]byte, error) {
	d := newDecoder(request)
	switch op := d.Byte(); op {
	case opFind:
		var id ID
		d.Fill(id[:])
		return find(l, id).encode(), d.End()

	case opOpen:
		return serveOpen(ctx, l, d, request)

	case opAppend:
		return serveAppend(ctx, l, d)

	case opForget:
		readSource(d)
		if err := d.End(); err != nil {
			return nil, err
		}
		_, err := l.Propose(ctx, request)
		return nil, err

	case opList:
		if err := l.Barrier(ctx); err != nil {
			return nil, err
		}
		var state []byte
		l.View(func(m ext.Machine) { state = m.Append(nil) })
		return state, d.End()

	default:
		d.Failf("request %d", op)
		return nil, d.Err()
	}
}

func find(l ext.Leader, id ID) (r Reply) {
	l.View(func(m ext.Machine) { r.Stream, r.Open = m.(*State).Find(id) })
	return r
}

// serveOpen responds with the last of the streams.
func serveOpen(ctx context.Context, l ext.Leader, d *codec.Decoder, request []byte) ([]byte, error) {
	d.UvarintMax(maxPartitions)
	streams := readStreams(d)
	if len(streams) == 0 {
		d.Failf("no streams")
	}
	if err := d.End(); err != nil {
		return nil, err
	}

	// A sender opens its stream whenever it starts, which should cost no log entry.
	last := streams[len(streams)-1].ID()
	if len(streams) > 1 || !find(l, last).Open {
		if _, err := l.Propose(ctx, request); err != nil {
			return nil, err
		}
	}
	return find(l, last).encode(), nil
}

func serveAppend(ctx context.Context, l ext.Appender, d *codec.Decoder) ([]byte, error) {
	for appended := 0; ; {
		encoded := d.Take(SpanSize)
		batch := d.Bytes(d.Len())
		span, err := decodeSpan(encoded)
		if err != nil || d.Failed() {
			return nil, errMalformed
		}

		// Admit decides. This check only keeps a batch that it would refuse out of the log.
		err = errMoved
		if r := find(l, span.Stream); r.Stream.precedes(span, r.Open) {
			err = l.Append(ctx, batch, encoded)
		}

		if err == nil {
			appended++
		} else if !errors.Is(err, errMoved) {
			return nil, err
		}

		if err != nil || d.Len() == 0 {
			r := find(l, span.Stream)
			r.Appended = appended
			return r.encode(), nil
		}
	}
}
