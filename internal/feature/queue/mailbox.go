package queue

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"strconv"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A scan's reads grow from firstRead to lastRead bytes, and begin anew after each run that it skips.
const (
	firstRead = 16 << 10
	lastRead  = 1 << 20
)

// singleReads is how many ledgers a listing of all letters reads one by one, before it reads the others concurrently.
const singleReads = 2

// A mailbox is one caller's view of a queue's dead letters.
//
// The dead-letter topic never changes. Instead each partition of the queue keeps a copystate.Ledger of the
// offsets there that it is done with, and appends a redriven letter in the entry that settles its offset. A
// letter waits unless the ledger of its own partition has it. What all ledgers have need not be read.
type mailbox struct {
	*Service
	home    ext.Partition
	queue   string
	of      string // the queue's topic
	letters topic.TopicPartition
	stream  copystate.Stream
	epoch   uint32          // of letters
	offsets copystate.Range // of letters; those that the caller asks about
	window  copystate.Range // in which ledgers are read; it includes offsets
	targets []mailTarget    // by partition

	stale bool // reads need not be linearizable

	hasCanceled bool // the queue dead-letters canceled jobs
}

// A mailTarget is the ledger of a partition, within mailbox.window.
type mailTarget struct {
	copystate.Ledger
	known bool
}

// openMailbox returns the letters from a position up to the present end.
func (q *Queue) openMailbox(ctx context.Context, from topic.Start) (*mailbox, error) {
	s := q.service
	if err := s.check(ctx); err != nil {
		return nil, err
	}

	// The names may since have been given to another topic or queue.
	t, def, err := s.open(ctx, q.topic, q.settings.Name)
	switch {
	case err != nil:
		return nil, err
	case home(t) != q.home:
		return nil, topic.ErrTopicDeleted
	case def.ID != q.id:
		return nil, ErrNotFound
	case def.DeadLetter == "":
		return nil, errNoDeadLetter()
	}

	source, err := s.deadLetterTarget(ctx, def.DeadLetter)
	if err != nil {
		return nil, err
	}
	m := s.newMailbox(t, def.Settings, source)
	if err := m.locate(ctx, from); err != nil {
		return nil, err
	}
	return m, m.prepare(ctx)
}

func (s *Service) newMailbox(t metastore.Topic, settings queuestate.Settings, source ext.Partition) *mailbox {
	// Dead letters name their queue, so the channel does too.
	name := fnv.New64a()
	name.Write([]byte(settings.Name))
	return &mailbox{
		Service: s,
		home:    home(t),
		queue:   settings.Name,
		of:      t.Name,
		letters: topic.TopicPartition{Topic: settings.DeadLetter},
		stream:  copystate.Stream{Source: source, Channel: name.Sum64() | copystate.Redrive},

		hasCanceled: settings.DeadLetterCanceled,
	}
}

// locate sets m.offsets.
func (m *mailbox) locate(ctx context.Context, from topic.Start) error {
	r, err := m.reader(ctx, from)
	if err != nil {
		return err
	}
	r.Close()
	m.offsets = copystate.Range{From: r.Offset(), To: r.HighWatermark()}
	if m.stale {
		return nil
	}

	// The high watermark is that of any replica, which may lag.
	if r, err = m.reader(ctx, topic.FromEnd()); err != nil {
		return err
	}
	r.Close()
	m.offsets.To = r.Offset()
	return nil
}

// prepare follows locate, so that it knows the partitions of all those letters.
func (m *mailbox) prepare(ctx context.Context) (err error) {
	n := m.knownPartitions(m.home)
	if !m.stale {
		if n, err = m.partitions(ctx, m.home); err != nil {
			return err
		}
	}
	now, err := m.host.Resume(ctx, m.stream.Source, ext.Mark{})
	m.window = m.offsets
	m.epoch = now.Epoch
	m.targets = make([]mailTarget, n)
	return err
}

func (m *mailbox) reader(ctx context.Context, from topic.Start) (*topic.Reader, error) {
	r, err := m.topics.NewReader(ctx, m.letters, from)
	if err != nil {
		return nil, err
	}
	// The reader was opened by name, and the ledgers' offsets are valid for one incarnation only.
	if t, err := m.env.Meta.Topic(m.letters.Topic); err != nil || home(t) != m.stream.Source {
		r.Close()
		return nil, fmt.Errorf("dead-letter topic: %w", topic.ErrTopicDeleted)
	}
	return r, nil
}

// scan calls visit for the records of m.offsets that are not in skip, until it returns false or an error.
func (m *mailbox) scan(ctx context.Context, skip copystate.Ranges, visit func(*topic.View) (more bool, _ error)) error {
	for at := skip.Next(m.offsets.From); at < m.offsets.To; at = skip.Next(at) {
		var err error
		at, err = m.scanRun(ctx, at, skip, visit)
		if gone, ok := errors.AsType[*topic.OutOfRangeError](err); ok && gone.Start > at { // by retention, meanwhile
			at = gone.Start
		} else if err != nil {
			return err
		}
	}
	return nil
}

// scanRun reads from at until a read ends within skip, and returns where to continue.
func (m *mailbox) scanRun(
	ctx context.Context,
	at storage.Offset,
	skip copystate.Ranges,
	visit func(*topic.View) (bool, error),
) (storage.Offset, error) {
	r, err := m.reader(ctx, topic.FromOffset(at))
	if err != nil {
		return at, err
	}
	defer r.Close()

	for size := firstRead; at < m.offsets.To && !skip.Has(at); size = min(2*size, lastRead) {
		v, err := r.Fetch(ctx, size)
		if err != nil {
			return at, err
		}

		for v.Next() && v.Offset() < m.offsets.To {
			if skip.Has(v.Offset()) {
				continue
			}
			if more, err := visit(v); err != nil || !more {
				return m.offsets.To, err
			}
		}
		if err := v.Err(); err != nil {
			return at, err
		}
		at = v.End()
	}
	return at, nil
}

// targetOf returns the partition that a letter returns to, and whether it is one of this queue.
func (m *mailbox) targetOf(r *topic.Record) (partition uint32, ours bool) {
	p, err := strconv.Atoi(lastHeader(r, deadletter.Partition))
	if err != nil || p < 0 || p >= len(m.targets) { // of an earlier topic with this name
		p = 0
	}
	return uint32(p), lastHeader(r, deadletter.Topic) == m.of && lastHeader(r, deadletter.Queue) == m.queue
}

func (m *mailbox) remote(p uint32) copystate.Remote {
	return copystate.Remote{
		Host:   m.host,
		To:     ext.Partition{Incarnation: m.home.Incarnation, Index: p},
		Stream: m.stream,
		Epoch:  m.epoch,
	}
}

// know reads the ledger of a partition, unless it is known. That takes at most CallTimeout.
func (m *mailbox) know(ctx context.Context, p uint32) (err error) {
	t := &m.targets[p]
	if t.known {
		return nil
	}

	ctx, cancel := clock.CancelAfter(ctx, m.env.CallTimeout)
	defer cancel()
	t.Ledger, err = m.remote(p).Read(ctx, m.window, m.stale)
	if err != nil {
		return fmt.Errorf("partition %d: %w", p, unchanged(err))
	}
	t.known = true
	return nil
}

// settledEverywhere returns the offsets that hold no waiting letter according to all ledgers. If a partition
// is slow to answer, it returns none, for that partition may have no letters to ask about.
func (m *mailbox) settledEverywhere(ctx context.Context) copystate.Ranges {
	if m.offsets.From >= m.offsets.To || !m.tryKnowAll(ctx) {
		return nil
	}
	common := copystate.Ranges{m.offsets}
	for _, t := range m.targets {
		common = common.Intersect(t.Settled)
	}
	return common
}

// tryKnowAll reads the ledgers that arrive within patience, and reports whether all are known.
func (m *mailbox) tryKnowAll(ctx context.Context) bool {
	ctx, cancel := clock.CancelAfter(ctx, patience)
	defer cancel()
	return m.knowAll(ctx) == nil
}

func (m *mailbox) knowAll(ctx context.Context) error {
	return eachPartition(len(m.targets), func(p uint32) error { return m.know(ctx, p) })
}
