package fanout

import (
	"context"
	"slices"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/send"
	"github.com/stelelog/stele/internal/feature/fanout/fanstate"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// minRead is the least that is read from the parent at once, in bytes.
const minRead = send.SmallRequest

// A sender copies one partition to one child, a batch at a time. It implements send.Source.
type sender struct {
	*server
	link     metastore.Attachment
	anchor   ext.Mark
	schedule fanstate.Schedule

	stored    *fanstate.Position // by the child; nil if unknown
	readBytes int                // follows the size of the last batch
}

func (s *server) newSender(a metastore.Attachment, anchor ext.Mark) *sender {
	return &sender{
		server:    s,
		link:      a,
		anchor:    anchor,
		schedule:  fanstate.Schedule{Delay: a.Delay},
		readBytes: minRead,
	}
}

func (s *sender) run(ctx context.Context) {
	s.env.Sender.Run(ctx, send.Stream{
		Source: s,
		Topic:  s.describe(s.link.Child).Name,
		What:   "the records of its parent topic",
		Logger: s.log(),
	})
}

func (s *sender) Next(maxBytes int) (send.Request, error) {
	if s.stored == nil {
		changed := s.env.Meta.WatchTopic(s.link.Child)
		if s.describe(s.link.Child).State != metastore.TopicActive {
			return until(changed), nil
		}
		// Asking for the position takes no budget, so an unavailable child holds none.
		return send.Request{Send: func(ctx context.Context) error { return s.call(ctx, fanstate.Request{Kind: fanstate.KindPosition}) }}, nil
	}

	at := *s.stored
	if at == (fanstate.Position{}) {
		at.Mark = s.anchor
	}
	// A forced recovery of the parent may have reused offsets, so the child's position is converted first.
	if at.Epoch != ext.EpochOf(s.leader.Term()) {
		return send.Request{Send: func(ctx context.Context) (err error) {
			if at.Mark, err = s.host.Resume(ctx, s.leader.Partition(), at.Mark); err != nil {
				return err
			}
			return s.deliver(ctx, at, batch{})
		}}, nil
	}

	if old, _ := s.confirmed.Swap(s.link.Epoch, at); old != at {
		s.moved.Broadcast()
	}

	changed := s.leader.Changed()
	start, end, err := s.leader.Bounds()
	switch {
	case err != nil:
		return send.Request{}, err
	case at.Offset < start:
		return s.delivery(skipTo(at, start), batch{}), nil
	case at.Offset >= end:
		return until(changed), nil
	}

	// This follows the reading of end, so it sees a delay that was lengthened before those records were appended.
	if s.outdated() {
		return send.Request{Wait: s.awaitMetadata}, nil
	}

	b, err := s.read(at.Offset, end, maxBytes)
	if wait := b.wait; err != nil || wait > 0 {
		return send.Request{Wait: func(ctx context.Context) { _ = clock.Sleep(ctx, wait, nil) }}, err
	}
	at.Offset = b.next
	return s.delivery(at, b), nil
}

// outdated reports whether the sender's delay may no longer be the attachment's. The local metadata of a
// new leader can lack a change that the partition has already seen.
func (s *sender) outdated() bool {
	var stored uint64
	s.view(func(st *fanstate.State) { stored = st.Revision })

	revision, all := s.env.Meta.Attachments(s.link.Parent)
	return revision < stored || !slices.Contains(all, s.link)
}

// awaitMetadata waits for a change of the parent's metadata, unless the sender is up to date by now.
func (s *sender) awaitMetadata(ctx context.Context) {
	changed := s.env.Meta.WatchTopic(s.link.Parent)
	if s.outdated() {
		until(changed).Wait(ctx)
	}
}

func until(changed <-chan struct{}) send.Request {
	return send.Request{Wait: func(ctx context.Context) {
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}}
}

func (s *sender) delivery(to fanstate.Position, b batch) send.Request {
	return send.Request{Bytes: len(b.data), Send: func(ctx context.Context) error { return s.deliver(ctx, to, b) }}
}

// skipTo moves a position past removed records.
func skipTo(at fanstate.Position, start storage.Offset) fanstate.Position {
	if at.Offset < start {
		at.Lost += uint64(start - at.Offset)
		at.Offset = start
	}
	return at
}

// deliver asks the child to append b, which may be empty, and move to a position.
func (s *sender) deliver(ctx context.Context, to fanstate.Position, b batch) error {
	span := fanstate.Span{Epoch: s.link.Epoch, From: *s.stored, To: to}
	if err := s.call(ctx, fanstate.Request{
		Kind:  fanstate.KindDeliver,
		Span:  span,
		Batch: b.data,
	}); err != nil || *s.stored != to {
		return err
	}

	s.copied.Add(uint64(b.records))
	if n := to.Lost - span.From.Lost; n > 0 {
		s.lost.Add(n)
		s.warn("records were removed before they were copied to a child topic", zap.Uint64("records", n))
	}
	return nil
}

// call makes one attempt at a request to the child and notes the child's position.
func (s *sender) call(ctx context.Context, r fanstate.Request) error {
	s.stored = nil // after an error, the child may or may not have moved
	r.Revision = s.link.Epoch
	to := ext.Partition{Incarnation: s.link.Child, Index: s.leader.Partition().Index}
	response, err := s.host.Call(ctx, ext.Request{To: to, Feature: ext.Fanout, Body: r.Encode(), Once: true})
	if err != nil {
		return err
	}
	d := fanstate.NewDecoder(response)
	s.stored = new(fanstate.ReadPosition(d))
	return d.End()
}

func (s *sender) warn(message string, field zap.Field) {
	s.log().Warn(message, zap.String("child", s.describe(s.link.Child).Name), field)
}
