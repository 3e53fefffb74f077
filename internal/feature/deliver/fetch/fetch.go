// Package fetch merges many partitions into one sequence of records, served round-robin.
//
// Each partition has a goroutine that waits for records without holding a buffer. Each node has
// a gate that limits the reads from it, so a node that hangs delays only the reads sent to
// it. The goroutine appends what it has read (a chunk) to the partition's buffer, which
// then queues for its turn. While the Fetcher is over its memory budget, the goroutine keeps
// the gate closed until that turn. A Fetcher therefore buffers its budget and the reads that
// were in flight, whatever the number of partitions.
package fetch

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Bounds on the size of a read, in bytes. A read returns at least one batch.
const (
	minRead = 4 << 10
	maxRead = 512 << 10
	// fairRead is the size down to which reads shrink so that more partitions fit the budget.
	fairRead = 32 << 10
)

// A Fetcher reads many partitions (streams) and merges their records. Start may be called
// concurrently with any method.
type Fetcher struct {
	source      tap.Source
	turnRecords int
	ready       chan struct{}
	room        notify.Signal // buffered bytes were freed, or a partition's turn has begun
	reading     atomic.Int64  // goroutines that are reading or waiting at a gate

	// Owned by the caller of Next, which changes current with mu held.
	current *partitionBuffer
	turn    turn
	spare   *walker

	mu struct {
		sync.Mutex
		gates map[storage.NodeID]*gate
		line  []*partitionBuffer // round-robin queue of the non-empty partition buffers, except current
		bytes int                // buffered for all partitions
	}
}

// New returns a Fetcher that has a share of the node's memory budget until lifetime ends. It delivers
// up to turnRecords records of one partition before it turns to the next.
func New(lifetime context.Context, source tap.Source, turnRecords int) *Fetcher {
	source.Share(1)
	context.AfterFunc(lifetime, func() { source.Share(-1) })
	f := &Fetcher{source: source, turnRecords: turnRecords, ready: make(chan struct{}, 1)}
	f.mu.gates = map[storage.NodeID]*gate{}
	return f
}

// budget returns the number of bytes that may be buffered. It is only a part of the Fetcher's
// share of the node's budget, because a stalled Fetcher keeps what it read when shares were
// larger.
func (f *Fetcher) budget() int { return f.source.Share(0) / 4 }

// A Stream describes the reading of one partition. It is immutable once started.
type Stream struct {
	Topic *metastore.Topic
	Index uint32
	From  ext.Position
	// Beginning, if known, is the origin of From.
	Beginning Beginning
	// Older is the limit of the ext.OldestUpTo at which an earlier stream of the same reader or group began,
	// in the recovery epoch of From. The records below it may expire with only a warning.
	Older storage.Offset
	// Logger gets that warning. The default is the node's logger.
	Logger *zap.Logger
	// Search, if not nil, may be about to resolve a From that stands for the oldest record.
	Search *Search
	// Hint may be nil.
	Hint *Hint
	// SkipRemoved continues when retention or compaction removes records or tombstones that
	// have not been read.
	SkipRemoved bool
	// Bounded, if not nil, stops the stream at the partition's current end. It is
	// called once, when that end is known or the stream has failed.
	Bounded func()
}

// Partition returns the identity of the partition.
func (s *Stream) Partition() ext.Partition {
	return ext.Partition{Incarnation: s.Topic.Incarnation, Index: s.Index}
}

// Name returns the name of the partition.
func (s *Stream) Name() topic.TopicPartition {
	return topic.TopicPartition{Topic: s.Topic.Name, Partition: s.Index}
}

// Start runs s until ctx ends, which it must do no later than the node closes.
func (f *Fetcher) Start(ctx context.Context, s *Stream) {
	f.source.Go(func() {
		r := f.newRun(ctx, s)
		err := r.begin(r.partitionBuffer.lifetime)
		if s.Bounded != nil {
			s.Bounded()
		}

		// The reader may store the position. An offset that is about to expire must not replace a limit.
		_, limited := s.From.Limit()
		keepsLimit := limited && r.at.Offset < r.partitionBuffer.older
		if err == nil && r.at != s.From && !keepsLimit {
			r.send(chunk{to: r.at})
		}
		r.follow(err)
	})
}

// A run is the state of a stream's goroutine. If its buffer is dropped to save memory, a new
// run reads the records again.
type run struct {
	*Fetcher
	*Stream
	partitionBuffer *partitionBuffer
	log             tap.Log
	at              ext.Position
	end             storage.Offset
	limit           int // size limit of the next read, in bytes; doubles with each read
	hint            *Hint
	pause           backoff.Request
}

func (f *Fetcher) newRun(ctx context.Context, s *Stream) *run {
	pb := &partitionBuffer{
		stream: s,
		parent: ctx,
		older:  s.Older,
		wake:   make(chan struct{}, 1),
	}
	pb.lifetime, pb.stop = context.WithCancel(ctx)
	context.AfterFunc(pb.lifetime, func() { f.remove(pb) })
	return &run{
		Fetcher:         f,
		Stream:          s,
		partitionBuffer: pb,
		log:             f.source.Open(s.Topic, s.Index),
		end:             1<<63 - 1,
		limit:           maxRead,
		hint:            cmp.Or(s.Hint, new(Hint)),
	}
}

// follow reads until the stream ends, which it already has if err is not nil.
func (r *run) follow(err error) {
	for err == nil && r.at.Offset < r.end {
		if err = r.awaitDemand(r.partitionBuffer); err == nil {
			err = r.step(r.partitionBuffer.lifetime)
		}
	}
	r.send(chunk{last: true, err: err})
}

// begin finds the first position, and the end of a bounded stream.
func (r *run) begin(ctx context.Context) (err error) {
	b := r.Beginning
	if r.From.IsOldest() && !b.Known() {
		b = r.Search.Await(r.Partition())
	}
	if r.From.IsOldest() && !b.Known() {
		if b, err = Begin(ctx, r.source, r.Topic, r.Index); err != nil {
			return err
		}
	}

	if b.Known() {
		r.at = b.At
		if r.From.IsOldest() {
			r.at, r.partitionBuffer.older = b.resolve(r.From)
		}

		r.hint.Offer(b.holder, b.End) // or the stream might poll a replica that has fallen behind
		if r.Bounded != nil {
			r.end = b.End
		}
		return nil
	}

	r.at, err = ResumeRetrying(ctx, r.source, r.Partition(), r.From)
	if err == nil && r.at.Epoch != r.From.Epoch && r.Older > 0 {
		// After a forced recovery, newer records may have offsets below the limit.
		limit := r.From
		limit.Offset = r.Older
		limit, err = ResumeRetrying(ctx, r.source, r.Partition(), limit)
		r.partitionBuffer.older = limit.Offset
	}
	if err == nil && r.Bounded != nil {
		_, r.end, err = r.log.Bounds(ctx)
	}
	return err
}

// step waits for records and tries to add the result of one read to the partition's buffer.
func (r *run) step(ctx context.Context) error {
	node, err := r.hint.await(ctx, r.log, r.at.Offset)
	if err != nil {
		return err
	}

	r.reading.Add(1)
	defer r.reading.Add(-1)

	t := r.enter(ctx, node)
	if t == nil {
		r.log = r.source.Open(r.Topic, r.Index) // forget that the node has records
		return ctx.Err()
	}

	err = r.read(ctx, node, t)
	if err == nil {
		r.awaitRoom(r.partitionBuffer)
	}
	r.leave(t)

	if err == nil || !request.Transient(err) {
		r.pause = backoff.Request{}
		return err
	}

	r.pause.Wait(ctx, nil)
	return nil
}

func (r *run) read(ctx context.Context, node storage.NodeID, t *ticket) error {
	from := r.at.Offset
	began := time.Now()
	got, err := r.log.Read(ctx, node, r.at, max(min(t.size, r.limit), minRead))
	r.noteRead(t.gate, len(got.Batches), time.Since(began), err)

	if out, ok := errors.AsType[*topic.OutOfRangeError](err); ok && out.Start > from {
		switch {
		case r.mayPassExpired():
			r.passExpired(out.Start)
			return nil
		case r.SkipRemoved:
			r.at.Offset = out.Start
			r.send(chunk{to: r.at, skipped: int64(out.Start - from)})
			return nil
		}
	}

	if errors.Is(err, topic.ErrMissedDelete) && r.SkipRemoved {
		r.source.Env().Logger.Warn("reader skipped removed tombstones", zap.Stringer("partition", r.Name()))
		r.at.Guard = ext.NoKeys
		return nil
	}
	if err != nil {
		return err
	}

	r.end = max(r.end, got.Clean) // read on, or a key whose latest record is after the end would be missing
	r.at = got.Next
	r.at.Offset = min(r.at.Offset, r.end)
	r.limit = min(2*max(r.limit, minRead), maxRead)
	r.send(chunk{from: from, to: r.at, batches: got.Batches, clean: got.Clean})
	return nil
}

// mayPassExpired reports whether the next record is older than the reader, which can do without it.
func (r *run) mayPassExpired() bool {
	// A reader of a compacted topic that has keys needs the tombstones, however old they are.
	needsTombstones := r.Topic.HasGaps() && r.at.MayHaveKeys()
	return r.at.Offset < r.partitionBuffer.older && !needsTombstones
}

// passExpired moves to the partition's start, but past no record that the reader is promised.
func (r *run) passExpired(start storage.Offset) {
	from := r.at.Offset
	r.at.Offset = min(start, r.partitionBuffer.older)

	r.source.ExpiredUnread().Add(uint64(r.at.Offset - from))
	log := cmp.Or(r.Logger, r.source.Env().Logger)
	log.Warn("records older than the reader expired before they were read",
		zap.Stringer("partition", r.Name()), zap.Int64("records", int64(r.at.Offset-from)))

	// An earlier position is about to expire too, so it is sent only with its records.
	if r.at.Offset == r.partitionBuffer.older {
		r.send(chunk{to: r.at})
	}
}

func (r *run) send(c chunk) { r.push(r.partitionBuffer, c, r.end) }
