package mirrorstate

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/era"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/since"
)

// A Server serves a partition's streams for one term of its leader. It implements ext.Server.
type Server struct {
	env    ext.Env
	leader ext.Appender
	scan   scanner // tests replace it

	mu       sync.Mutex // may be held during a View, but not during a proposal
	contacts map[ID]contact
	searches map[searchKey]search // that are unfinished
}

// NewServer returns a server. It needs Run only if the partition has streams.
func NewServer(env ext.Env, l ext.Appender) *Server {
	return &Server{
		env:      env,
		leader:   l,
		scan:     batch.ScanFingerprints,
		contacts: map[ID]contact{},
		searches: map[searchKey]search{},
	}
}

// Handle implements ext.Server.
func (s *Server) Handle(ctx context.Context, request []byte) ([]byte, error) {
	l := s.leader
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
		err = d.End()
		reply = find(l, id)
		if err == nil && sender.Name == "" {
			s.hearOldSender(id)
		}
	case opOpen:
		reply, err = s.serveOpen(ctx, d, sender, request)
	case opAppend:
		reply, err = serveAppend(ctx, l, d)
	case opReport:
		reply, err = s.serveReport(ctx, d, sender)

	case opForget:
		readSource(d)
		return s.serveForget(ctx, d, request)
	case opInherit:
		era.Read(d)
		return propose(ctx, l, d, request)
	case opSetGeneration:
		d.Uvarint()
		return propose(ctx, l, d, request)
	case opSetOrigin:
		readOrigin(d)
		return propose(ctx, l, d, request)
	case opProbe:
		return propose(ctx, l, d, request)

	case opFingerprint:
		return s.serveFingerprint(d)
	case opLastFingerprint:
		return s.serveLastFingerprint(d)
	case opSearch:
		return s.serveSearch(ctx, d, sender)
	case opList:
		return s.serveList(ctx, d)
	case opRelatives:
		return view(ctx, l, d, func(s *State) []byte { return s.Relatives(sender).Append(nil) })
	case opGeneration:
		var id ID
		d.Fill(id[:])
		return view(ctx, l, d, func(s *State) []byte { return binary.AppendUvarint(nil, uint64(s.generations[id])) })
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
	} else {
		reply = s.withLastReport(reply)
	}
	return reply.encode(), nil
}

// serveForget begins a new generation first, so that the source cannot return in its old one.
func (s *Server) serveForget(ctx context.Context, d *codec.Decoder, command []byte) ([]byte, error) {
	if s.leader.Partition().Index == 0 && s.env.Meta.ClusterVersion() >= since.LastingMarks {
		if _, err := propose(ctx, s.leader, d, encodeSetGeneration(Generation(s.env.Rand()))); err != nil {
			return nil, err
		}
	}
	return propose(ctx, s.leader, d, command)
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

func (s *Server) serveList(ctx context.Context, d *codec.Decoder) ([]byte, error) {
	// A client of 0.12.0 can decode only the streams.
	if whole := d.Len() > 0 && d.Bool(); !whole {
		return view(ctx, s.leader, d, func(s *State) []byte { return s.appendUpTo(nil, version) })
	}

	if err := d.End(); err != nil {
		return nil, err
	}
	if err := s.leader.Barrier(ctx); err != nil {
		return nil, err
	}
	return s.current().appendUpTo(nil, fullState), nil
}

func find(l ext.Leader, id ID) (r Reply) {
	l.View(func(m ext.Machine) {
		r.Stream, r.Open = m.(*State).Find(id)
		r.Report = m.(*State).Report(id)
	})
	return r
}

// serveOpen responds with the last of the streams.
func (s *Server) serveOpen(ctx context.Context, d *codec.Decoder, sender Stream, request []byte) (Reply, error) {
	l := s.leader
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
		if len(streams) == 1 { // several are a restore
			s.beginStream(ctx, streams[0])
		}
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
