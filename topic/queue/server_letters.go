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

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/internal/status"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/machine/copystate"
	"github.com/stelelog/stele/topic/internal/machine/queuestate"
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
		case l.offset < start: // removed from the dead-letter topic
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
		*t = tally{source: m.stream.Source, partitions: m.knownPartitions(m.home), tidy: true}
	}
	if len(t.waiting) == 0 && t.tidy && max(t.next, m.offsets.From) >= m.offsets.To {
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
	t.next = max(t.next, m.offsets.From)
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

// A letterCount is the tally of one queue on the leader of partition 0.
type letterCount struct {
	turn  chan struct{} // holds a token while tally is in use
	tally tally
	last  atomic.Pointer[uint64] // nil if unknown

	mu      sync.Mutex
	ended   bool
	problem *problem.Tracker
}

func (c *letterCount) publish(n uint64, subject problem.Subject, deadLetter string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last.Store(&n)
	switch {
	case n == 0 || c.ended:
		c.problem.End()
	case n == status.MaxLetters:
		c.problem.Fail(subject, fmt.Errorf("%d or more waiting in %s", n, deadLetter))
	default:
		c.problem.Fail(subject, fmt.Errorf("%d waiting in %s", n, deadLetter))
	}
}

// letterCounts holds a server's counts, by queue.
type letterCounts struct {
	mu      sync.Mutex
	ended   bool
	byQueue map[queuestate.Token]*letterCount
}

func (cs *letterCounts) get(id queuestate.Token, problems *problem.List) *letterCount {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.byQueue == nil {
		cs.byQueue = map[queuestate.Token]*letterCount{}
	}
	if cs.byQueue[id] == nil {
		cs.byQueue[id] = &letterCount{
			turn:    make(chan struct{}, 1),
			ended:   cs.ended,
			problem: problems.Track(problem.DeadLettersWaiting),
		}
	}
	return cs.byQueue[id]
}

// last returns the result of a queue's last count, or nil.
func (cs *letterCounts) last(id queuestate.Token) *uint64 {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c := cs.byQueue[id]; c != nil {
		return c.last.Load()
	}
	return nil
}

// keep ends the counts of all queues but the given ones. If ended is set, no later count lists a problem.
func (cs *letterCounts) keep(ids []queuestate.Token, ended bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.ended = ended
	maps.DeleteFunc(cs.byQueue, func(id queuestate.Token, c *letterCount) bool {
		if slices.Contains(ids, id) {
			return false
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.ended = true
		c.problem.End()
		return true
	})
}

// watchLetters counts the letters of the queues that have a dead-letter topic, until ctx ends.
func (s *server) watchLetters(ctx context.Context) {
	defer s.counts.keep(nil, true)
	// The problem ended with the last leader. This count is not stale, for replicas lag after a restart.
	for pause := countRetry; s.countAll(ctx, false) != nil && pause < secondCount; pause *= 2 {
		if clock.Sleep(ctx, s.env.Clock, pause, nil) != nil {
			return
		}
	}
	for pause := secondCount; clock.Sleep(ctx, s.env.Clock, pause, nil) == nil; pause = countEvery {
		_ = s.countAll(ctx, true) // what is unavailable is a problem of its own
	}
}

// countAll calls countLetters for each queue that has a dead-letter topic.
func (s *server) countAll(ctx context.Context, stale bool) error {
	var ids []queuestate.Token
	s.view(func(st *queuestate.State) {
		for _, q := range st.Queues {
			if q.DeadLetter != "" && s.env.Meta.ClusterVersion() >= since.DeadLetterLedgers {
				ids = append(ids, q.ID)
			}
		}
	})

	s.counts.keep(ids, false)
	failures := make([]error, len(ids))
	_ = eachPartition(len(ids), func(i uint32) error {
		ctx, cancel := clock.WithTimeout(ctx, s.env.Clock, countEvery)
		defer cancel()
		_, failures[i] = s.countLetters(ctx, ids[i], stale)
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
	if err := s.env.Meta.Require(since.DeadLetterLedgers); err != nil {
		return nil, err
	}

	n, err := s.countLetters(ctx, id, false)
	return codec.AppendUvarints(nil, n), unchanged(err)
}

// countLetters counts a queue's waiting letters and lists them as a problem. If stale is set, it wakes no
// replica that it does not write to.
func (s *server) countLetters(ctx context.Context, id queuestate.Token, stale bool) (uint64, error) {
	var settings queuestate.Settings
	if err := s.viewQueue(id, func(q *queuestate.Queue, _, _ storage.Offset) { settings = q.Settings }); err != nil {
		return 0, err
	}

	c := s.counts.get(id, s.env.Problems)
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return 0, raftlog.Retry(ctx.Err())
	}

	own := metastore.Topic{Name: s.topicName(), Incarnation: s.leader.Partition().Incarnation}
	letters, err := s.env.Meta.Topic(settings.DeadLetter)
	noTopic := settings.DeadLetter == "" || errors.Is(err, metastore.ErrTopicNotFound)
	inactive := err == nil && letters.State != metastore.TopicActive
	if noTopic || inactive {
		c.tally = tally{}
		err = nil
	} else if err == nil {
		m := s.newMailbox(own, settings, home(letters))
		m.stale = stale
		if err = m.locate(ctx, topic.FromStart()); err == nil {
			err = c.tally.update(ctx, m)
		}
	}
	if err != nil {
		return 0, err
	}

	n := uint64(len(c.tally.waiting))
	c.publish(n, problem.Subject{Topic: own.Name, Queue: settings.Name}, settings.DeadLetter)
	return n, nil
}
