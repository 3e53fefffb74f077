package schedulestate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/engine/send"
	"github.com/stelelog/stele/internal/feature/deliver/flat"
	"github.com/stelelog/stele/internal/feature/deliver/outbox"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

const (
	// gather is the least pause between checks for due timers, in which due records collect into
	// batches.
	gather = 10 * time.Millisecond
	// poll is the longest pause while there is work that is due. Leaders may change.
	poll = 250 * time.Millisecond
	// longestRest is the longest pause while all timers are further away.
	longestRest = time.Minute
	// namedRecords bounds the timers that one command names, each of which may be a large record.
	namedRecords = 16
)

// A courier fires timers and delivers the due records. On the leader it does so at once, and on
// other replicas when the work has not advanced for a few seconds.
type courier struct {
	*store
	streams send.Group[ext.Partition]
	timers  stall[slot]
	heads   map[ext.Partition]stall[copystate.Mark]

	survey    survey
	redirects stall[storage.Incarnation]
	orphans   map[orphan]*problem.Tracker // as of the last survey

	recurring stall[slot]
	warned    time.Time        // monotonic; of a rule that cannot be evaluated
	unknown   *problem.Tracker // of such a rule
}

// A stall measures how long due work has stayed at one position.
type stall[P comparable] struct {
	position P
	since    time.Time // monotonic
}

func (s *stall[P]) observe(p P) time.Duration {
	now := time.Now()
	if s.position != p || s.since.IsZero() {
		*s = stall[P]{p, now}
	}
	return now.Sub(s.since)
}

func (s *store) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()

	c := &courier{store: s, unknown: s.env.Problems.Track(problem.RecurrenceUnknown)}
	defer c.unknown.End()
	defer c.reportOrphans(nil)
	c.streams = send.Group[ext.Partition]{
		Life:   ctx,
		Sender: s.env.Sender,
		Open:   func(to ext.Partition) send.Stream { return s.openStream(ctx, to) },
		Go:     func(f func()) bool { running.Go(f); return true },
	}

	s.progress.attach(&c.streams)
	defer s.progress.attach(nil)

	running.Go(func() { s.review(ctx) })
	clock.Loop(ctx, nil, func() clock.Wake {
		s.settleSent(ctx)

		// These come before the pass, so that a rest misses no change.
		_, metadata := s.env.Meta.Watch()
		clocks := s.env.Time.Updated()

		standby := s.env.Standby()
		h, err := view(s.DB, (*tables).header)
		wait := poll
		if err == nil {
			s.totals.Store(&h.Totals)
			err = errors.Join(c.inherit(ctx, h, standby), c.wakeStreams(h, standby))
		}

		if err == nil && h.Waiting > 0 {
			untilFire, fireErr := c.fire(ctx, h, standby)
			untilRecur, recurErr := c.recur(ctx, h, standby)
			wait = min(untilFire, untilRecur)
			err = errors.Join(fireErr, recurErr)
		} else {
			c.unknown.End()
		}
		if h.Due > 0 || c.survey.goesOn(h) || len(c.orphans) > 0 {
			wait = min(wait, poll)
		}

		switch {
		case err != nil:
			s.env.Fail(err)
			return clock.Wake{}
		case h.Waiting+h.Due == 0:
			return clock.Wake{On: s.committed}
		case wait > poll:
			c.rest(ctx, wait, standby == 0, metadata, clocks)
		case standby > 0 || (wait > 0 && wait <= gather):
			return clock.Wake{After: max(wait, gather)}
		case wait > 0:
			_ = clock.Sleep(ctx, gather, nil) // the loop checks ctx
			return clock.Wake{After: wait - gather, On: s.committed}
		}
		return clock.Wake{After: time.Nanosecond}
	})
}

// rest waits for a timer that is further away than poll, or for a commit or a change that may bring it nearer. Only a
// commit on the leader ends it before poll, so that a busy cluster does not keep a thousand stores awake.
func (c *courier) rest(ctx context.Context, wait time.Duration, leads bool, metadata, clocks <-chan struct{}) {
	due := time.NewTimer(wait)
	defer due.Stop()

	var prompt <-chan struct{}
	if leads {
		prompt = c.committed
	}
	_ = clock.Sleep(ctx, gather, nil) // the loop checks ctx
	select {
	case <-time.After(poll - gather):
	case <-prompt:
		return
	case <-ctx.Done():
	}

	select {
	case <-due.C:
	case <-c.committed:
	case <-metadata:
	case <-clocks:
	case <-ctx.Done():
	}
}

// fire proposes a command if timers are due, and returns how long to wait until the next call. Its
// errors are those of the database.
func (c *courier) fire(ctx context.Context, h header, standby time.Duration) (time.Duration, error) {
	reading, _ := c.env.Time.Read()
	reached, known := c.time.Reached()
	if !known {
		return poll, nil
	}

	fire := command{
		op:   opFireAll,
		now:  uint64(max(reached.UnixMilli(), 0)),
		wall: OnWall(uint64(reading.Wall().UnixMilli())),
	}
	first := h.floor
	left := int64(h.floor.due - fire.now) // ms
	if onWall := int64(h.wallFloor.due - fire.wall); h.wallFloor != (slot{}) && onWall < left {
		first = h.wallFloor
		left = onWall
	}

	named, wait := c.local.Take(namedRecords, standby, longestRest)
	slices.SortFunc(named, slot.compare)
	fire.named = slices.Compact(named)

	switch {
	case len(fire.named) > 0:
	case left > 0:
		return max(min(time.Duration(min(left, longestRest.Milliseconds()))*time.Millisecond, wait), time.Millisecond), nil
	case c.timers.observe(first) < standby:
		return poll, nil
	case fire.now-h.fired < uint64(gather.Milliseconds()) && uint64(-left) < fire.now-h.fired: // the last command left none behind
		return gather, nil
	}

	var err error
	fire.topics, err = c.grownTopics(h, fire)
	if err != nil {
		return 0, err
	}

	ctx, cancel := clock.CancelAfter(ctx, c.env.CallTimeout)
	defer cancel()
	if c.propose(ctx, fire) != nil {
		c.local.Add(0, fire.named...)
		return poll, nil // the log is unavailable, which its partition reports
	}
	return 0, nil
}

// grownTopics returns the destination topics of due timers whose partition count has grown.
func (c *courier) grownTopics(h header, fire command) (grown []Topic, _ error) {
	stored, err := view(c.DB, func(t *tables) map[uint64]Topic {
		all := map[uint64]Topic{}
		for _, tm := range t.due(&h, fire) {
			if _, ok := all[tm.destination]; !ok {
				all[tm.destination] = t.destination(tm.destination).Topic
			}
		}
		return all
	})
	for _, to := range stored {
		if t, err := c.env.Meta.TopicByIncarnation(to.Incarnation); err == nil && len(t.Partitions) > int(to.Partitions) {
			grown = append(grown, Topic{to.Incarnation, uint32(len(t.Partitions))})
		}
	}
	return grown, err
}

func (c *courier) wakeStreams(h header, standby time.Duration) error {
	previous := c.heads
	c.heads = nil
	if h.Due == 0 {
		return nil
	}

	floors, err := view(c.DB, (*tables).floors)
	c.heads = map[ext.Partition]stall[copystate.Mark]{}
	for to, floor := range floors {
		head := previous[to]
		if head.observe(floor) >= standby {
			c.streams.Wake(to)
		}
		c.heads[to] = head
	}
	return err
}

// A source is the send.Source of one partition's part of the outbox.
type source struct {
	*store
	lifetime  context.Context
	to        ext.Partition
	topic     string // its name, or its incarnation if it is unknown
	logger    *zap.Logger
	overtaken bool // another replica delivers the stream
}

func (s *store) openStream(lifetime context.Context, to ext.Partition) send.Stream {
	t, _ := s.env.Meta.TopicByIncarnation(to.Incarnation) // an unknown topic has no name
	owner := zap.String("scheduler", s.env.Topic.Name)
	if !Holds(s.env.Topic.Name, s.env.Topic.Config) {
		owner.Key = "store"
	}

	logger := s.env.Logger.WithLazy(owner, zap.String("topic", t.Name),
		zap.Stringer("incarnation", to.Incarnation), zap.Uint32("partition", to.Index))
	name := cmp.Or(t.Name, to.Incarnation.String())
	return send.Stream{
		Source: &source{store: s, lifetime: lifetime, to: to, topic: name, logger: logger},
		Topic:  name,
		What:   s.describeRecords(),
		Logger: logger,
	}
}

// describeRecords returns the phrase for the store's records in a problem. A key-value store and a scheduler may have
// the same name, so it says which one has them.
func (s *store) describeRecords() string {
	_, name, _ := reserved.Split(s.env.Topic.Name)
	if Holds(s.env.Topic.Name, s.env.Topic.Config) {
		return fmt.Sprintf("scheduled records of scheduler %q (%s)", name, s.env.Topic.Name)
	}
	return fmt.Sprintf("records of key-value store %q (%s)", name, s.env.Topic.Name)
}

// A delivery is a batch of due records for one partition.
type delivery struct {
	span    copystate.Span
	batch   []byte
	records int
}

func (s *source) Next(maxBytes int) (send.Request, error) {
	if s.overtaken {
		return send.Request{}, nil
	}
	sent := s.progress.laneOf(s.to).sent
	d, err := view(s.DB, func(t *tables) delivery { return s.build(t, sent, maxBytes) })
	if err != nil || d.records == 0 {
		return send.Request{}, err
	}
	return send.Request{Bytes: len(d.batch), Send: func(ctx context.Context) error { return s.deliver(ctx, d) }}, nil
}

// build returns the next batch after a mark.
func (s *source) build(t *tables, sent copystate.Mark, maxBytes int) (d delivery) {
	d.span.Stream.Source.Incarnation = s.env.Topic.Incarnation

	var b batch.Builder
	b.Reset(s.env.Clock.Now())
	t.unsent(s.to, sent, func(m copystate.Mark, value []byte) bool {
		if b.Count() == 0 {
			d.span.First = m
		} else if b.Size()+len(value) > maxBytes {
			return false
		}
		t.decode(value, func(d *codec.Decoder) { b.Append(new(flat.Read(d))) })
		d.span.Last = m
		return true
	})

	if d.records = b.Count(); d.records > 0 {
		d.batch = b.Build(batch.Info{Incarnation: s.to.Incarnation})
	}
	return d
}

func (s *source) deliver(ctx context.Context, d delivery) error {
	s.progress.noteAttempt(s.to)
	last, appended, err := copystate.Offer(ctx, s.env.Topics.Internals(), s.to, d.span, d.batch)

	// A failed delivery is retried, unless the topic is gone and no restore is expected.
	if err != nil {
		if err := s.hold(err); err != nil {
			return err
		}
		return s.discard(d)
	}

	// The leader goes on, and leaves the settling to the courier's next pass.
	leads := s.env.Standby() == 0
	if s.progress.noteSent(s.to, last, len(d.batch)) < maxUnsettled && leads {
		notify.Wake(s.committed)
		return nil
	}
	if err := s.settle(last, false); err != nil {
		return err
	}

	// A follower that sent only duplicates leaves the stream to the replica that is ahead of it.
	s.overtaken = !appended && !leads
	return nil
}

// discard gives up a delivery.
func (s *source) discard(d delivery) error {
	if err := s.settle(d.span.Last, true); err != nil {
		return err
	}

	s.logger.Warn("discarded due records, because their topic no longer exists", zap.Int("records", d.records))
	s.env.Problems.Note(problem.ScheduledDiscarded, problem.Subject{Topic: s.topic}, s.describeRecords())
	s.overtaken = s.env.Standby() > 0
	return nil
}

// settle removes the stream's records up to a mark from the outbox.
func (s *source) settle(through copystate.Mark, discarded bool) error {
	ctx, cancel := clock.CancelAfter(s.lifetime, s.env.CallTimeout) // the attempt may have used up its time
	defer cancel()
	return s.propose(ctx, command{op: opSettle, discarded: discarded, progress: []Progress{{s.to.Incarnation, s.to.Index, through}}})
}

// gone reports whether the destination was permanently deleted, or was not restored with the
// scheduler. A topic that can still be undeleted is not gone.
func (s *source) gone() bool {
	unknown := func() bool {
		_, err := s.env.Meta.TopicByIncarnation(s.to.Incarnation)
		return errors.Is(err, metastore.ErrTopicNotFound)
	}
	return outbox.ProvenDead(s.lifetime, s.env.Meta, s.to) || (unknown() && s.env.Meta.Barrier(s.lifetime) == nil && unknown())
}
