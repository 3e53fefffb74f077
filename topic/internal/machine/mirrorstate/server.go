package mirrorstate

import (
	"context"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/topic/internal/ext"
)

// Serve answers a request.
func Serve(ctx context.Context, l ext.Appender, request []byte) ([]byte, error) {
	sender, request, err := unsign(request)
	if err != nil {
		return nil, err
	}

	d := newDecoder(request)
	var reply Reply
	switch op := d.Byte(); op {
	case opFind:
		var id ID
		d.Fill(id[:])
		reply, err = find(l, id), d.End()
	case opOpen:
		reply, err = serveOpen(ctx, l, d, sender, request)
	case opAppend:
		reply, err = serveAppend(ctx, l, d)
	case opReport:
		reply, err = serveReport(ctx, l, d, sender)

	case opForget:
		readSource(d)
		return propose(ctx, l, d, request)
	case opSetOrigin:
		readOrigin(d)
		return propose(ctx, l, d, request)
	case opProbe:
		return propose(ctx, l, d, request)

	case opFingerprint:
		return serveFingerprint(l, d)
	case opList:
		return view(ctx, l, d, func(s *State) []byte { return s.Append(nil) })
	case opRelatives:
		return view(ctx, l, d, func(s *State) []byte { return s.Relatives(sender).Append(nil) })
	case opOrigin:
		return view(ctx, l, d, func(s *State) []byte { return s.origin.append(nil) })

	default:
		d.Failf("request %d", op)
		err = d.Err()
	}
	if err != nil {
		return nil, err
	}

	// A sender that does not sign cannot decode a report.
	if sender.Name == "" {
		reply.Report = Report{}
	}
	return reply.encode(), nil
}

// propose commits a command that d has read to its end.
func propose(ctx context.Context, l ext.Leader, d *codec.Decoder, command []byte) ([]byte, error) {
	if err := d.End(); err != nil {
		return nil, err
	}
	_, err := l.Propose(ctx, command)
	return nil, err
}

// view answers a request that d has read to its end, from a state that has every change committed before it.
func view(ctx context.Context, l ext.Leader, d *codec.Decoder, encode func(*State) []byte) (response []byte, _ error) {
	if err := d.End(); err != nil {
		return nil, err
	}
	if err := l.Barrier(ctx); err != nil {
		return nil, err
	}
	l.View(func(m ext.Machine) { response = encode(m.(*State)) })
	return response, nil
}

func serveReport(ctx context.Context, l ext.Leader, d *codec.Decoder, sender Stream) (Reply, error) {
	reports := readReports(d)
	if len(reports) != 1 || reports[0].id != sender.ID() {
		d.Failf("a report must be about the stream that has signed it")
	}
	if err := d.End(); err != nil {
		return Reply{}, err
	}

	reports[0].Contact = time.Now().UnixMilli()
	_, err := l.Propose(ctx, encodeReports(reports...))
	return find(l, sender.ID()), err
}

func find(l ext.Leader, id ID) (r Reply) {
	l.View(func(m ext.Machine) {
		r.Stream, r.Open = m.(*State).Find(id)
		r.Report = m.(*State).Report(id)
	})
	return r
}

// serveOpen responds with the last of the streams.
func serveOpen(ctx context.Context, l ext.Leader, d *codec.Decoder, sender Stream, request []byte) (Reply, error) {
	d.UvarintMax(maxPartitions)
	streams := readStreams(d)
	if len(streams) == 0 {
		d.Failf("no streams")
	}
	if err := d.End(); err != nil {
		return Reply{}, err
	}

	// A sender opens its stream whenever it starts, which should cost no log entry.
	last := streams[len(streams)-1].ID()
	if len(streams) > 1 || !find(l, last).Open {
		if err := proposeOpen(ctx, l, sender, request); err != nil {
			return Reply{}, err
		}
	}
	return find(l, last), nil
}

func serveAppend(ctx context.Context, l ext.Appender, d *codec.Decoder) (Reply, error) {
	for appended := 0; ; {
		encoded := d.Take(SpanSize)
		batch := d.Bytes(d.Len())
		span, err := decodeSpan(encoded)
		if err != nil || d.Failed() {
			return Reply{}, errMalformed
		}

		// Admit decides. This check only keeps a batch that it would refuse out of the log.
		err = errMoved
		if r := find(l, span.Stream); r.Stream.precedes(span, r.Open) {
			err = l.Append(ctx, batch, encoded)
		}

		if err == nil {
			appended++
		} else if !errors.Is(err, errMoved) {
			return Reply{}, err
		}

		if err != nil || d.Len() == 0 {
			r := find(l, span.Stream)
			r.Appended = appended
			return r, nil
		}
	}
}
