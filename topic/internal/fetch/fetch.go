// Package fetch merges many partitions into one channel of chunks.
//
// Each partition has a goroutine that waits for records without a buffer. To read,
// it takes the turn of the node that has them, and keeps it until its chunk is
// received. A Fetcher therefore buffers one chunk per node whatever the number of
// partitions, and a node that hangs delays only the reads sent to it.
package fetch

import (
	"context"
	"errors"
	"sync"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/tap"
)

// Bounds on the size of a read, in bytes. A read returns at least one batch.
const (
	minRead = 4 << 10
	maxRead = 512 << 10
)

// A Fetcher runs streams. Its methods are safe for concurrent use.
type Fetcher struct {
	source tap.Source
	chunks chan Chunk

	mu    sync.Mutex
	gates map[storage.NodeID]*gate
}

// A gate serializes the reads from one node.
type gate struct {
	turn   chan struct{}
	failed notify.Signal // sends waiting streams back to choosing a replica
}

// New returns a Fetcher that has a share of the node's budget until life ends.
func New(life context.Context, source tap.Source) *Fetcher {
	source.Share(1)
	context.AfterFunc(life, func() { source.Share(-1) })
	return &Fetcher{source: source, chunks: make(chan Chunk), gates: map[storage.NodeID]*gate{}}
}

// Chunks returns the chunks of all streams, in order within each stream.
func (f *Fetcher) Chunks() <-chan Chunk { return f.chunks }

// gate returns a node's gate and the size of the next read.
func (f *Fetcher) gate(node storage.NodeID) (*gate, int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.gates[node] == nil {
		f.gates[node] = &gate{turn: make(chan struct{}, 1)}
	}
	// A stalled fetcher keeps what it read when shares were larger; leave room for that.
	share := f.source.Share(0) / 4
	return f.gates[node], min(max(share/(len(f.gates)+1), minRead), maxRead)
}

// A Stream describes the reading of one partition. It is immutable once started.
type Stream struct {
	Topic *metastore.Topic
	Index uint32
	From  tap.Position
	// SkipRemoved continues when retention or tombstone removal passes the stream.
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

// A Chunk is the next part of a stream. It may advance without records.
type Chunk struct {
	Stream  *Stream
	Next    tap.Position // after the chunk, unless Last is set
	Skipped int64        // offsets before the chunk that retention removed unread
	Last    bool         // the stream has ended; the chunk is empty
	Err     error        // why, or nil at the end of a bounded stream

	from    storage.Offset
	batches []byte
}

// Start runs s until ctx ends, which it must do no later than the node closes.
func (f *Fetcher) Start(ctx context.Context, s *Stream) {
	f.source.Go(func() {
		r := run{Fetcher: f, Stream: s, log: f.source.Open(s.Topic, s.Index), end: 1<<63 - 1}
		err := r.begin(ctx)
		if s.Bounded != nil {
			s.Bounded()
		}
		if err == nil && !r.fresh && r.at != s.From {
			r.send(ctx, Chunk{Next: r.at})
		}
		for err == nil && r.at.Offset < r.end {
			err = r.step(ctx)
		}
		r.send(ctx, Chunk{Last: true, Err: err})
	})
}

// A run is the state of a stream's goroutine.
type run struct {
	*Fetcher
	*Stream
	log   tap.Log
	at    tap.Position
	end   storage.Offset
	fresh bool // began at tap.Oldest and has no position yet
	pause backoff.Request
}

func (r *run) begin(ctx context.Context) (err error) {
	r.at, r.fresh = r.From, r.From.IsOldest()
	r.at.Offset = max(r.at.Offset, 0)
	for {
		r.at, err = Resume(ctx, r.source, r.Partition(), r.at)
		if !transient(err) || ctx.Err() != nil {
			break
		}
		r.pause.Wait(ctx, r.source.Env().Clock, nil)
	}
	if err != nil || r.Bounded == nil && !r.fresh {
		return err
	}
	start, end, err := r.log.Bounds(ctx)
	if err != nil {
		return err
	}
	if r.Bounded != nil {
		r.end = end
	}
	if r.fresh && start == end { // later records must not be removed unnoticed
		r.at.Offset, r.fresh = end, false
	}
	return nil
}

func transient(err error) bool {
	return err != nil && raftlog.OutcomeOf(err) != raftlog.OutcomeRefused && !errors.Is(err, topic.ErrLost)
}

// step waits for records and tries to send one chunk.
func (r *run) step(ctx context.Context) error {
	node, err := r.log.Await(ctx, r.at.Offset)
	if err != nil {
		return err
	}
	g, _ := r.gate(node)
	select {
	case g.turn <- struct{}{}:
	case <-g.failed.Wait():
		r.log = r.source.Open(r.Topic, r.Index) // forget that the node has records
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
	err = r.read(ctx, node)
	if errors.Is(err, context.DeadlineExceeded) {
		g.failed.Broadcast()
	}
	<-g.turn
	if !transient(err) {
		r.pause = backoff.Request{}
		return err
	}
	r.pause.Wait(ctx, r.source.Env().Clock, nil)
	return nil
}

func (r *run) read(ctx context.Context, node storage.NodeID) error {
	_, size := r.gate(node)
	from := r.at.Offset
	got, err := r.log.Read(ctx, node, r.at, size)
	if out, ok := errors.AsType[*topic.OutOfRangeError](err); ok && out.Start > from && (r.fresh || r.SkipRemoved) {
		if r.at.Offset = out.Start; !r.fresh {
			r.send(ctx, Chunk{Next: r.at, Skipped: int64(out.Start - from)})
		} else if out.Start == out.End { // empty, as in begin
			r.fresh = false
			r.send(ctx, Chunk{Next: r.at})
		}
		return nil
	}
	if errors.Is(err, topic.ErrMissedDelete) && r.SkipRemoved {
		r.source.Env().Logger.Warn("reader skipped removed tombstones", zap.Stringer("partition", r.Name()))
		r.at.Guard = 0
		return nil
	}
	if err != nil {
		return err
	}
	r.end = max(r.end, got.Clean) // or a key rewritten after the end would be missing
	r.at, r.fresh = got.Next, false
	r.at.Offset = min(r.at.Offset, r.end)
	r.send(ctx, Chunk{Next: r.at, from: from, batches: got.Batches})
	return nil
}

func (r *run) send(ctx context.Context, c Chunk) {
	if c.Stream = r.Stream; ctx.Err() == nil {
		select {
		case r.chunks <- c:
		case <-ctx.Done():
		}
	}
}
