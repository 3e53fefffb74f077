package fanout

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/fanstate"
)

const (
	minPause = 10 * time.Millisecond
	maxPause = 3 * time.Second
	minRead  = 16 << 10 // bytes
)

// A sender copies one partition to one child, a batch at a time.
type sender struct {
	*server
	link     metastore.Attachment
	anchor   ext.Mark
	schedule schedule

	stored    *fanstate.Position // by the child; nil if unknown
	readBytes int                // follows the size of the last batch
	needBytes int64              // size of a batch that exceeded its reservation, or 0
}

func (s *server) newSender(a metastore.Attachment, anchor ext.Mark) *sender {
	return &sender{server: s, link: a, anchor: anchor, schedule: schedule{delay: a.Delay}, readBytes: minRead}
}

func (s *sender) run(ctx context.Context) {
	var pause time.Duration
	clock.Loop(ctx, s.env.Clock, nil, func() clock.Wake {
		wake, err := s.step(ctx)
		for ; err == nil; wake, err = s.step(ctx) {
			if pause = 0; wake != (clock.Wake{}) {
				return wake
			}
		}
		// Asking for the position takes no buffer, so an unavailable child holds none.
		s.stored = nil
		if _, changed := s.env.Meta.Watch(); s.describe(s.link.Child).State != metastore.TopicActive {
			return clock.Wake{On: changed}
		}
		last := pause
		if pause = backoff.Next(last, minPause, maxPause); pause == maxPause && last < maxPause {
			s.warn("cannot copy records to a child topic; retrying", zap.Error(err))
		}
		return clock.Wake{After: pause}
	})
}

// step moves the child forward once and returns zero, or returns what to wait for.
func (s *sender) step(ctx context.Context) (wake clock.Wake, err error) {
	if s.stored == nil {
		if err := s.call(ctx, fanstate.Request{Kind: fanstate.KindPosition}); err != nil {
			return wake, err
		}
	}
	at := *s.stored
	if at == (fanstate.Position{}) {
		at.Mark = s.anchor
	}
	if at.Epoch != ext.EpochOf(s.leader.Term()) {
		if at.Mark, err = s.host.Resume(ctx, s.leader.Partition(), at.Mark); err != nil {
			return wake, err
		}
		return wake, s.deliver(ctx, at, batch{})
	}
	if old, _ := s.confirmed.Swap(s.link.Epoch, at); old != at {
		s.moved.Broadcast()
	}
	changed := s.leader.Changed()
	start, end, err := s.leader.Bounds()
	switch {
	case err != nil:
		return wake, err
	case at.Offset < start:
		return wake, s.deliver(ctx, skipTo(at, start), batch{})
	case at.Offset >= end:
		return clock.Wake{On: changed}, nil
	}
	wake.After, err = s.sendDue(ctx, at, end)
	return wake, err
}

// skipTo moves a position past removed records.
func skipTo(at fanstate.Position, start storage.Offset) fanstate.Position {
	if at.Offset < start {
		at.Offset, at.Lost = start, at.Lost+uint64(start-at.Offset)
	}
	return at
}

// sendDue sends the next batch, or returns how long to wait for it.
func (s *sender) sendDue(ctx context.Context, at fanstate.Position, end storage.Offset) (time.Duration, error) {
	held := max(s.needBytes, topic.TargetBatchSize)
	if err := s.buffer.Acquire(ctx, held); err != nil {
		return 0, err
	}
	defer func() { s.buffer.Release(held) }()
	b, err := s.read(at.Offset, end)
	if err != nil || b.wait > 0 {
		return b.wait, err
	}
	size := min(int64(len(b.data)), s.bufferBytes)
	if size > held {
		s.needBytes = size // waiting for more while holding some could deadlock
		return 0, nil
	}
	s.buffer.Release(held - size)
	held, s.needBytes, at.Offset = size, 0, b.next
	return 0, s.deliver(ctx, at, b)
}

// deliver asks the child to append b, which may be empty, and move to a position.
func (s *sender) deliver(ctx context.Context, to fanstate.Position, b batch) error {
	span := fanstate.Span{Epoch: s.link.Epoch, From: *s.stored, To: to}
	if err := s.call(ctx, fanstate.Request{Kind: fanstate.KindDeliver, Span: span, Batch: b.data}); err != nil || *s.stored != to {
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
	ctx, cancel := clock.WithTimeout(ctx, s.env.Clock, s.env.CallTimeout)
	defer cancel()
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
