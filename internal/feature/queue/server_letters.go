package queue

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/health/labeled"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

const (
	// The leader of partition 0 counts each queue's waiting letters at once, after secondCount, and then every
	// countEvery. If the first count fails, it is repeated after pauses that grow from countRetry.
	countRetry  = 50 * time.Millisecond
	secondCount = 10 * time.Second
	countEvery  = time.Minute
	// worthSkipping is the size in bytes from which a run without waiting letters is entered in all ledgers.
	worthSkipping = 256 << 10
)

// A tally lists the oldest waiting letters of a queue. They are found by reading, for retention would falsify
// any subtraction, but each record is read only once.
type tally struct {
	source     ext.Partition
	partitions int
	next       storage.Offset // the records below it have been read
	waiting    []talliedLetter
	wasted     int  // see talliedLetter; since the last one
	tidy       bool // the ledgers have what the last count found

	removed removal // not reported yet
}

// A removal counts what has disappeared from a dead-letter topic, as by retention.
type removal struct {
	letters int   // that were waiting
	unread  int64 // offsets that the tally had not reached, so they may have been such letters
}

type talliedLetter struct {
	offset    storage.Offset
	partition uint32
	size      int
	wasted    int // bytes that a scan reads in vain since the letter before
}

// drop removes the letters that no longer wait.
func (t *tally) drop(start storage.Offset, targets []mailTarget) {
	kept := t.waiting[:0]
	wasted := 0
	for _, l := range t.waiting {
		switch {
		case l.offset < start:
			if !targets[l.partition].Settled.Has(l.offset) {
				t.removed.letters++
			}
		case targets[l.partition].Settled.Has(l.offset):
			wasted += l.wasted + l.size
		default:
			l.wasted += wasted
			kept = append(kept, l)
			wasted = 0
		}
	}

	t.waiting = kept
	t.wasted += wasted
}

// additions returns what the ledger of a partition lacks: the runs that are worth skipping, and those that
// join its ranges. Nothing else is worth waking it for.
func (t *tally) additions(p uint32, settled copystate.Ranges) (add copystate.Ranges) {
	var from storage.Offset
	var own copystate.Ranges
	settled = slices.Clone(settled)
	for _, l := range append(slices.Clip(t.waiting), talliedLetter{offset: t.next, partition: p, wasted: t.wasted}) {
		if run := (copystate.Range{From: from, To: l.offset}); l.wasted >= worthSkipping && !settled.Covers(run) {
			add = add.Add(run)
			settled = settled.Add(run)
		}
		from = l.offset + 1
		if l.partition == p {
			own = own.Add(copystate.Range{From: l.offset, To: from})
		}
	}

	// A gap between settled ranges can be closed if it has been read, and none of this partition's letters waits in it.
	from = 0
	for _, r := range settled {
		if gap := (copystate.Range{From: from, To: r.From}); gap.To <= t.next && !own.Overlaps(gap) {
			add = add.Add(gap)
		}
		from = r.To
	}
	return add
}

// update brings t up to date with m, which has been located. An error leaves it valid.
func (t *tally) update(ctx context.Context, m *mailbox) error {
	if t.source != m.stream.Source || t.partitions != m.knownPartitions(m.home) {
		*t = tally{
			source:     m.stream.Source,
			partitions: m.knownPartitions(m.home),
			next:       m.offsets.From,
			tidy:       true,
		}
	}
	if m.offsets.From > t.next {
		t.removed.unread += int64(m.offsets.From - t.next)
		t.next = m.offsets.From
	}
	if len(t.waiting) == 0 && t.tidy && t.next >= m.offsets.To {
		return nil
	}

	m.offsets.To = max(m.offsets.To, t.next) // a replica may lag
	if err := m.prepare(ctx); err != nil {
		return err
	}
	if len(m.targets) != t.partitions { // partitions were added meanwhile, so the tally starts over
		return t.update(ctx, m)
	}
	m.window.From = 0
	if err := m.knowAll(ctx); err != nil {
		return err
	}

	t.drop(m.offsets.From, m.targets)
	t.tidy = false
	m.offsets.From = t.next
	if err := t.extend(ctx, m); err != nil {
		return err
	}
	t.tidyLedgers(ctx, m)
	return nil
}

// extend reads on, until the tally is full.
func (t *tally) extend(ctx context.Context, m *mailbox) error {
	if len(t.waiting) == status.MaxLetters {
		return nil
	}

	err := m.scan(ctx, m.settledEverywhere(ctx), func(v *topic.View) (bool, error) {
		size := v.Record().Size() + letterOverhead
		if p, ours := m.targetOf(v.Record()); ours && !m.targets[p].Settled.Has(v.Offset()) {
			t.waiting = append(t.waiting, talliedLetter{v.Offset(), p, size, t.wasted})
			t.wasted = 0
		} else {
			t.wasted += size
		}
		t.next = v.Offset() + 1
		return len(t.waiting) < status.MaxLetters, nil
	})

	// The scan does not visit the skipped offsets at the end.
	if err == nil && len(t.waiting) < status.MaxLetters {
		t.next = m.offsets.To
	}
	return err
}

// tidyLedgers enters what t has learned in the ledgers, so that it outlasts this leader and serves every
// caller. If that fails, the next count tries again.
func (t *tally) tidyLedgers(ctx context.Context, m *mailbox) {
	err := eachPartition(len(m.targets), func(p uint32) error {
		if add := t.additions(p, m.targets[p].Settled); len(add) > 0 {
			return m.remote(p).Merge(ctx, copystate.Ledger{Settled: add})
		}
		return nil
	})
	t.tidy = err == nil
	if t.tidy && t.wasted >= worthSkipping {
		t.wasted = 0 // or each further record would extend the run
	}
}

// A letterKey names a queue, and its current or a former dead-letter topic.
type letterKey struct {
	queue queuestate.Token
	topic string
}

// A letterCount is the tally for one letterKey on the leader of partition 0.
type letterCount struct {
	turn  chan struct{} // holds a token while tally is in use
	tally tally
	last  atomic.Pointer[uint64] // nil if unknown

	mu      sync.Mutex
	ended   bool
	leftAt  time.Time        // of the first count after the queue left the topic; zero while it is current
	problem *problem.Tracker // while the topic is current
	left    *problem.Tracker // afterwards
}

func (c *letterCount) publish(n uint64, subject problem.Subject, deadLetter, current string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last.Store(&n)

	if deadLetter == current {
		c.leftAt = time.Time{}
		c.left.End()
	} else if c.leftAt.IsZero() {
		c.leftAt = time.Now()
	}

	switch {
	case n == 0 || c.ended:
		c.problem.End()
		c.left.End()
	case deadLetter != current:
		c.left.Fail(subject, lettersLeft(subject, deadLetter, current))
		c.problem.End()
	case n == status.MaxLetters:
		c.problem.Fail(subject, fmt.Errorf("%d or more waiting in %s", n, deadLetter))
	default:
		c.problem.Fail(subject, fmt.Errorf("%d waiting in %s", n, deadLetter))
	}
}

// letterCounts holds a server's counts.
type letterCounts struct {
	mu    sync.Mutex
	ended bool
	byKey map[letterKey]*letterCount
}

func (cs *letterCounts) get(key letterKey, problems *problem.List) *letterCount {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.byKey == nil {
		cs.byKey = map[letterKey]*letterCount{}
	}
	if cs.byKey[key] == nil {
		cs.byKey[key] = &letterCount{
			turn:    make(chan struct{}, 1),
			ended:   cs.ended,
			problem: problems.Track(problem.DeadLettersWaiting),
			left:    problems.Track(problem.DeadLettersLeft),
		}
	}
	return cs.byKey[key]
}

// last returns the result of a queue's last count, or nil.
func (cs *letterCounts) last(key letterKey) *uint64 {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c := cs.byKey[key]; c != nil {
		return c.last.Load()
	}
	return nil
}

// keep ends all counts but the given ones. If ended is set, no later count lists a problem.
func (cs *letterCounts) keep(keys []letterKey, ended bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.ended = ended
	maps.DeleteFunc(cs.byKey, func(key letterKey, c *letterCount) bool {
		if slices.Contains(keys, key) {
			return false
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.ended = true
		c.problem.End()
		c.left.End()
		return true
	})
}

// watchLetters counts the letters of the queues that have a dead-letter topic, until ctx ends.
func (s *server) watchLetters(ctx context.Context) {
	defer s.counts.keep(nil, true)
	// The problem ended with the last leader. This count is not stale, for replicas lag after a restart.
	for pause := countRetry; s.countAll(ctx, false) != nil && pause < secondCount; pause *= 2 {
		if clock.Sleep(ctx, pause, nil) != nil {
			return
		}
	}
	for pause := secondCount; clock.Sleep(ctx, pause, s.recount) == nil; pause = countEvery {
		_ = s.countAll(ctx, true) // what is unavailable is a problem of its own
	}
}

// countAll calls countLetters for the current and former dead-letter topics of each queue.
func (s *server) countAll(ctx context.Context, stale bool) error {
	queues := map[queuestate.Token]queuestate.Settings{}
	s.view(func(st *queuestate.State) {
		for _, q := range st.Queues {
			queues[q.ID] = q.Settings
		}
	})

	var keys []letterKey
	for id, q := range queues {
		names := s.formerTopics(q.Name).List()
		if q.DeadLetter != "" && !slices.Contains(names, q.DeadLetter) {
			names = append(names, q.DeadLetter)
		}
		for _, name := range names {
			keys = append(keys, letterKey{id, name})
		}
	}

	s.counts.keep(keys, false)
	failures := make([]error, len(keys))
	_ = eachPartition(len(keys), func(i uint32) error {
		ctx, cancel := clock.CancelAfter(ctx, countEvery)
		defer cancel()

		n, err := s.countLetters(ctx, keys[i], stale)
		if err == nil && n == 0 {
			err = s.forgetIfDone(ctx, keys[i], queues[keys[i].queue].Name)
		}
		failures[i] = err
		return nil
	})
	return errors.Join(failures...)
}

// serveLetters serves kindLetters.
func (s *server) serveLetters(ctx context.Context, id queuestate.Token) ([]byte, error) {
	if s.leader.Partition().Index != 0 {
		return nil, queuestate.ErrMalformed
	}
	if err := s.leader.Barrier(ctx); err != nil {
		return nil, err
	}
	if err := s.env.Meta.Barrier(ctx); err != nil {
		return nil, unchanged(err)
	}

	settings, err := s.settingsOf(id)
	if err != nil {
		return nil, err
	}
	n, err := s.countLetters(ctx, letterKey{id, settings.DeadLetter}, false)
	return codec.AppendUvarints(nil, n), unchanged(err)
}

// countLetters counts a queue's waiting letters and lists them as a problem. If stale is set, it wakes no
// replica that it does not write to.
func (s *server) countLetters(ctx context.Context, key letterKey, stale bool) (uint64, error) {
	settings, err := s.settingsOf(key.queue)
	if err != nil {
		return 0, err
	}

	c := s.counts.get(key, s.env.Problems)
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return 0, raftlog.Retry(ctx.Err())
	}

	own := metastore.Topic{Name: s.topicName(), Incarnation: s.leader.Partition().Incarnation}
	letters, err := s.env.Meta.Topic(key.topic)
	noTopic := key.topic == "" || errors.Is(err, metastore.ErrTopicNotFound)
	inactive := err == nil && letters.State != metastore.TopicActive
	if noTopic || inactive {
		c.tally = tally{}
		err = nil
	} else if err == nil {
		m := s.newMailbox(own, queuestate.Settings{Name: settings.Name, DeadLetter: key.topic}, home(letters))
		m.stale = stale
		if err = m.locate(ctx, topic.FromStart()); err == nil {
			err = c.tally.update(ctx, m)
			s.reportRemoval(m, c.tally.removed)
			c.tally.removed = removal{}
		}
	}
	if err != nil {
		return 0, err
	}

	n := uint64(len(c.tally.waiting))
	c.publish(n, problem.Subject{Topic: own.Name, Queue: settings.Name}, key.topic, settings.DeadLetter)
	return n, nil
}

// reportRemoval counts and logs the letters that can no longer be redriven.
func (s *server) reportRemoval(m *mailbox, r removal) {
	if r == (removal{}) {
		return
	}

	log := s.env.Logger.With(zap.String("topic", m.of), zap.String("queue", m.queue), zap.String("dead_letter_topic", m.letters.Topic))
	if r.letters > 0 {
		s.loads.finished.Get(labeled.Key{Topic: m.of, Name: m.queue}).LettersRemoved.Add(uint64(r.letters))
		log.Warn("waiting dead letters were removed from their topic; check its retention", zap.Int("letters", r.letters))
	}
	if r.unread > 0 {
		log.Warn("records were removed from a dead-letter topic before they were counted; some may have been waiting",
			zap.Int64("records", r.unread))
	}
}
