// Package spool stores a node's accepted records in local files until they are delivered.
//
// It is not a raft group, because creating one needs the metadata quorum that a node may
// lack when it first accepts a record. Batches stay on disk; memory holds an index. One
// goroutine, Run, does all writing.
package spool

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sort"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/engine/send"
	"github.com/stelelog/stele/internal/feature/deliver/outbox"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	// limitOverhead is what a batch counts against the limit beyond its size. It bounds
	// the index to about a tenth of the limit.
	limitOverhead = 256
	// diskOverhead approximates the framing of a batch.
	diskOverhead = 48
	// targetShare divides the limit: one target partition may use 1/targetShare of it.
	targetShare = 4
	// topicShare is the fraction of the remaining space that one topic may take.
	topicShare = 0.75
)

// Config configures a Spool. All fields but the last two are required.
type Config struct {
	FS           storage.FS
	Dir          string // created by the first append
	Limit        int64  // of the backlog, in bytes
	SegmentBytes int
	Clock        clock.Clock
	Logger       *zap.Logger
	Rand         func() uint64
	OnAppend     func(ext.Partition) // called when a target has a new durable item
	ErasureStep  time.Duration       // how often delivered items are erased, or 0
	Problems     *problem.List
}

// A Spool is an outbox.Store on disk. It is safe for concurrent use.
type Spool struct {
	cfg      Config
	stream   storage.Incarnation // random; takes the place of a source topic
	corrupt  int                 // segments found corrupt by Open
	opened   uint64              // the highest sequence at the end of Open
	writer   writer
	appended notify.Signal
	settled  notify.Signal

	mu struct {
		sync.Mutex
		issued, discarded uint64 // highest sequences
		pending           []*Write
		queues            map[ext.Partition]*queue
		topics            map[storage.Incarnation]int64 // sums over their queues
		size              int64                         // sum over queues
		inherited         int64                         // the part of size that Open found
		progress          map[ext.Partition]uint64      // sequences delivered or discarded, but not yet written to disk
	}
}

type queue struct {
	refs []ref // durable, by rising sequence
	size int64 // of refs and pending writes; not 0
}

// search returns the index of the first ref with at least the given sequence.
func (q *queue) search(sequence uint64) int {
	return sort.Search(len(q.refs), func(i int) bool { return q.refs[i].sequence >= sequence })
}

// A ref locates a batch.
type ref struct {
	sequence          uint64
	segment           *segment
	offset, size, sum uint32
}

type segment struct {
	path    string
	number  uint64
	size    int // owned by the writer
	live    int // bytes of undelivered items; guarded by Spool.mu
	corrupt bool
}

// A Write is an append in progress.
type Write struct {
	Sequence uint64
	Done     chan error // receives nil once the items are synced; nothing after Run has ended
	items    []copystate.Item
}

// Append queues items, at most one per target, to be written atomically. It keeps them.
// An empty spool has room for anything.
func (s *Spool) Append(items []copystate.Item) (*Write, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	size := s.mu.size
	for _, item := range items {
		n := int64(len(item.Batch) + limitOverhead)
		u := send.Usage{Total: s.mu.size, Topic: s.mu.topics[item.To.Incarnation]}
		if q := s.mu.queues[item.To]; q != nil {
			u.Partition = q.size
		}

		if limit := s.cfg.Limit / targetShare; u.Partition > 0 && u.Partition >= limit {
			return nil, fmt.Errorf("%w: %d bytes for partition %d, the limit is %d", outbox.ErrFull, u.Partition, item.To.Index, limit)
		}

		// Append contacts no other node, so a partition without a backlog counts as available.
		if !(send.Quota{Limit: s.cfg.Limit, Share: topicShare}).Admits(u, 0) {
			return nil, fmt.Errorf("%w: the topic has %d undelivered bytes, the most that one topic may use of the limit of %d",
				outbox.ErrFull, u.Topic, s.cfg.Limit)
		}
		size += n
	}

	if s.mu.size > 0 && size > s.cfg.Limit {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", outbox.ErrFull, size, s.cfg.Limit)
	}

	s.mu.issued++
	w := &Write{Sequence: s.mu.issued, Done: make(chan error, 1), items: items}
	for i := range items {
		items[i].Mark = copystate.Mark{Sequence: w.Sequence}
		s.chargeLocked(items[i].To, len(items[i].Batch), 1)
	}

	s.mu.pending = append(s.mu.pending, w)
	s.appended.Broadcast()
	return w, nil
}

// chargeLocked adds (sign 1) or removes (sign -1) a batch's share of the limit.
func (s *Spool) chargeLocked(to ext.Partition, size, sign int) {
	q := s.mu.queues[to]
	n := int64(sign * (size + limitOverhead))
	if q == nil {
		q = new(queue)
		s.mu.queues[to] = q
	}
	s.mu.size += n
	s.mu.topics[to.Incarnation] += n
	if s.mu.topics[to.Incarnation] == 0 {
		delete(s.mu.topics, to.Incarnation)
	}
	q.size += n
	if q.size == 0 {
		delete(s.mu.queues, to)
	}
}

// count adds (sign 1) or removes (sign -1) r from the live bytes of its segment.
func (r ref) count(sign int) ref {
	r.segment.live += sign * (int(r.size) + diskOverhead)
	return r
}

// Oldest implements outbox.Store. It may fail once if the items are being moved.
func (s *Spool) Oldest(to ext.Partition, maxBytes int) (copystate.Stream, []copystate.Item, error) {
	var refs []ref
	s.mu.Lock()
	if q := s.mu.queues[to]; q != nil {
		for _, r := range q.refs {
			maxBytes -= int(r.size)
			if maxBytes < 0 && len(refs) > 0 {
				break
			}
			refs = append(refs, r)
		}
	}
	s.mu.Unlock()

	items, err := s.read(to, refs)
	return copystate.Stream{Source: ext.Partition{Incarnation: s.stream}}, items, err
}

// Settle implements outbox.Store.
func (s *Spool) Settle(to ext.Partition, through copystate.Mark, discarded bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	// Such a target takes new items for duplicates, so settling them would lose them.
	if through.Sequence > s.mu.issued {
		return fmt.Errorf("the target has sequence %d but %s ends at %d: the directory and the clock were set back",
			through.Sequence, s.cfg.Dir, s.mu.issued)
	}

	for q := s.mu.queues[to]; q != nil && len(q.refs) > 0 && q.refs[0].sequence <= through.Sequence; q.refs = q.refs[1:] {
		s.chargeLocked(to, int(q.refs[0].count(-1).size), -1)
		if q.refs[0].sequence <= s.opened {
			s.mu.inherited -= int64(q.refs[0].size) + limitOverhead
		}
	}

	s.mu.progress[to] = through.Sequence
	if discarded {
		s.mu.discarded = max(s.mu.discarded, through.Sequence)
	}
	s.settled.Broadcast()
	return nil
}

// Wait waits until the targets' durable items through a sequence are delivered or discarded, or ctx
// or lifetime ends. It reports whether those with that sequence may have been discarded.
func (s *Spool) Wait(ctx, lifetime context.Context, targets []ext.Partition, through uint64) (discarded bool, err error) {
	for {
		s.mu.Lock()
		for ; len(targets) > 0; targets = targets[1:] {
			if q := s.mu.queues[targets[0]]; q != nil && q.search(through+1) > 0 {
				break
			}
		}
		settled := s.settled.Wait()
		discarded := through <= s.mu.discarded
		s.mu.Unlock()

		if len(targets) == 0 {
			return discarded, nil
		}
		select {
		case <-settled:
		case <-ctx.Done():
			return false, raftlog.UnknownCause(ctx)
		case <-lifetime.Done():
			return false, raftlog.Unknown(ext.Ended(lifetime))
		}
	}
}

// Targets returns the targets that have items, and the highest sequence.
func (s *Spool) Targets() ([]ext.Partition, uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.mu.queues)), s.mu.issued
}

// Backlog returns the bytes that count against the limit, including pending writes.
func (s *Spool) Backlog() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.size
}

// Inherited returns the part of the backlog that earlier runs left, in bytes. It never grows.
func (s *Spool) Inherited() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.inherited
}

// Corrupt returns the number of corrupt files that Open found.
func (s *Spool) Corrupt() int { return s.corrupt }
