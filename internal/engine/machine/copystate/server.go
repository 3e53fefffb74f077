package copystate

import (
	"context"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// closeEvery is the interval at which a receiving partition looks for deleted source topics.
const closeEvery = time.Minute

// offerVersion is the first byte of Offer's request.
const offerVersion = 2

var errSourceDeleted = raftlog.Refused(errors.New("relay: the source topic was deleted"))

// Send makes one attempt to append an encoded batch, built for the target's incarnation and without
// a producer. It returns the stream's last delivered position (mark), which is at least span.First;
// the source continues after it.
//
// The request is a version byte, the span and the batch. The response is a mark.
func Send(ctx context.Context, h ext.Host, to ext.Partition, span Span, batch []byte) (Mark, error) {
	last, _, err := call(ctx, h, to, version, span, batch)
	return last, err
}

// Offer is like Send, for a stream that has several senders. It also reports whether this call
// appended the batch.
//
// The request has the version offerVersion, and the response ends with a byte: 1 if
// the batch was appended, otherwise 0.
func Offer(ctx context.Context, h ext.Host, to ext.Partition, span Span, batch []byte) (last Mark, appended bool, err error) {
	return call(ctx, h, to, offerVersion, span, batch)
}

func call(ctx context.Context, h ext.Host, to ext.Partition, v byte, span Span, batch []byte) (last Mark, appended bool, err error) {
	body := append(span.Append([]byte{v}), batch...)
	response, err := h.Call(ctx, ext.Request{To: to, Feature: ext.Relay, Body: body, Once: true})
	if err != nil {
		return Mark{}, false, err
	}
	d := codec.NewDecoder(response, errMalformed)
	last = ReadMark(&d)
	appended = v == offerVersion && d.Bool()
	return last, appended, d.End()
}

// Serve lets the partitions that a node leads receive streams.
func Serve(h ext.Host) {
	h.Serve(ext.Relay, func(l ext.Leader) ext.Server {
		return &server{host: h, env: h.Env(), leader: l.(ext.Appender)}
	})
}

type server struct {
	host   ext.Host
	env    ext.Env
	leader ext.Appender
}

func (s *server) Handle(ctx context.Context, request []byte) ([]byte, error) {
	if isLedgerRequest(request) {
		return s.handleLedger(ctx, request)
	}

	d := codec.NewDecoder(request, errMalformed)
	v := d.Version(offerVersion)
	span := readSpan(&d)
	batch := d.Rest()
	if err := d.End(); err != nil {
		return nil, err
	}

	// Run drops the marks of a deleted topic, after which a duplicate would not be recognized.
	if s.deleted(span.Stream.Source.Incarnation) {
		return nil, errSourceDeleted
	}

	// A duplicate is no failure: the mark in the response shows the sender where to continue.
	err := s.leader.Append(ctx, batch, span.Append(nil))
	if err != nil && !errors.Is(err, errDelivered) {
		return nil, err
	}

	var last Mark
	s.leader.View(func(m ext.Machine) { last = m.(*State).last[span.Stream] })
	if v == offerVersion {
		return codec.AppendBool(last.Append(nil), err == nil), nil
	}
	return last.Append(nil), nil
}

// deleted reports whether a topic is permanently deleted.
func (s *server) deleted(source storage.Incarnation) bool {
	t, err := s.env.Meta.TopicByIncarnation(source)
	return err == nil && t.State == metastore.TopicDeleted
}

// Run closes the streams of deleted topics, one interval after Handle began to
// refuse them, when none of their batches is in flight any more.
func (s *server) Run(ctx context.Context) {
	var deleted []storage.Incarnation
	for clock.Sleep(ctx, closeEvery, nil) == nil {
		for _, source := range deleted {
			_, _ = s.leader.Propose(ctx, append([]byte{version}, source[:]...)) // found again if it fails
		}

		sources := map[storage.Incarnation]bool{}
		s.leader.View(func(m ext.Machine) {
			for stream := range m.(*State).last {
				sources[stream.Source.Incarnation] = true
			}
		})

		deleted = nil
		for source := range sources {
			if s.deleted(source) {
				deleted = append(deleted, source)
			}
		}
	}
}
