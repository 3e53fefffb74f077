// Package scan reads all partitions of one or more topics through one iterator.
// Most programs reach it through stele.Node.NewTopicReader.
//
// A Reader stores nothing in the cluster. To continue later, save its [Cursor]. To
// share partitions between processes, use a consumer group.
//
// A Reader runs one goroutine per partition until it or its node is closed. Its
// buffers do not grow with the number of partitions. Further goroutines make the
// requests of [Reader.WaitCaughtUp] and [Reader.Lag].
package scan

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// endWait is how long NewReader waits for the ends of unavailable partitions.
const endWait = 2 * time.Second

// turnRecords is the most records of one partition in a row while others have some.
const turnRecords = 1000

// Config mirrors stele.TopicReaderConfig, which documents it.
type Config struct {
	Topics          []string
	Start           topic.Start
	Cursor          Cursor
	StopAtEnd       bool
	SkipRemoved     bool
	RequireComplete bool
}

// A Reader implements stele.TopicReader, which documents it and its methods.
type Reader struct {
	cfg      Config
	source   tap.Source
	fetcher  *fetch.Fetcher
	lifetime context.Context
	close    context.CancelCauseFunc

	loop *loopProgress
	ends *endFinder

	search   *fetch.Search // for the starts of partitions; nil once Cursor has used it
	topics   []*fetch.Progress
	streams  map[*fetch.Stream]*streamState // not finished
	brokenAt *streamState                   // of the record in which the last loop was left; or nil
	metadata <-chan struct{}                // closed when partitions may have been added
	lost     error                          // reported after all other partitions
	appended time.Time                      // of the last record yielded
}

// A streamState is the loop's place in one partition.
type streamState struct {
	topic    *fetch.Progress
	index    uint32
	clean    storage.Offset // the highest fetch.Step.Clean so far
	finished *watermark
}

func (s *streamState) moveTo(step *fetch.Step) {
	s.topic.Positions[s.index] = step.At
	s.clean = max(s.clean, step.Clean)
}

// finish notes that the loop's body is done with everything before the position.
func (s *streamState) finish() {
	// Below clean, the loop may have missed a key whose record compaction replaced with a later one.
	if at := s.topic.Positions[s.index].Offset; at >= s.clean {
		s.finished.raise(at)
	} else {
		s.finished.pass(at)
	}
}

// NewReader opens a Reader, which must be closed. ctx bounds only the call.
//
// Errors include *metastore.InvalidError, metastore.ErrTopicNotFound,
// *StaleCursorError, ErrIncomplete and, for an offset in cfg.Start, *topic.OutOfRangeError.
func NewReader(ctx context.Context, m *topic.Manager, cfg Config) (*Reader, error) {
	if err := fetch.CheckTopics("TopicReaderConfig.Topics", cfg.Topics, metastore.MaxClusterPartitions); err != nil {
		return nil, err
	}
	if err := cfg.checkCompleteness(); err != nil {
		return nil, err
	}

	saved, err := parseCursor(cfg.Cursor)
	if err != nil {
		return nil, err
	}
	if saved != nil && !slices.ContainsFunc(saved, func(p *fetch.Progress) bool { return slices.Contains(cfg.Topics, p.Name) }) {
		return nil, invalidCursor(cfg.Cursor, fmt.Sprintf("a cursor of one of Topics, not of %.80q", saved[0].Name))
	}

	r := &Reader{
		cfg:     cfg,
		source:  m.Internals(),
		loop:    newLoopProgress(),
		streams: map[*fetch.Stream]*streamState{},
	}
	if !cfg.StopAtEnd {
		_, r.metadata = r.source.Env().Meta.Watch()
	}

	topics, err := r.source.Topics(ctx, cfg.Topics...)
	if err != nil {
		return nil, err
	}
	for i := range topics {
		p, err := r.locate(ctx, &topics[i], saved)
		if err != nil {
			return nil, err
		}
		r.topics = append(r.topics, p)
	}

	r.search = fetch.NewSearch(r.source, r.unbegun(topics))
	r.search.Wait(ctx)
	beginnings := r.fixStarts(r.search.Found)

	r.lifetime, r.close = context.WithCancelCause(r.source.Env().Life)
	r.fetcher = fetch.New(r.lifetime, r.source, turnRecords)
	r.ends = newEndFinder(r.lifetime, r.source, r.loop, r.topics)
	r.startAll(ctx, topics, beginnings)
	if err := r.interrupted(ctx); err != nil {
		r.Close()
		return nil, err
	}
	return r, nil
}

// locate returns the first position in t.
func (r *Reader) locate(ctx context.Context, t *metastore.Topic, saved []*fetch.Progress) (*fetch.Progress, error) {
	positions, err := r.firstPositions(ctx, t, saved)
	if err == nil && r.cfg.RequireComplete {
		err = r.requireComplete(ctx, t, positions)
	}
	if err != nil {
		return nil, err
	}

	return &fetch.Progress{
		Name:        t.Name,
		Incarnation: t.Incarnation,
		Positions:   positions[:len(t.Partitions)],
	}, nil
}

// firstPositions returns the positions that the cursor or else Config.Start gives for t. After a
// forced recovery, a cursor may have more partitions than t.
func (r *Reader) firstPositions(ctx context.Context, t *metastore.Topic, saved []*fetch.Progress) ([]ext.Position, error) {
	if i := slices.IndexFunc(saved, func(s *fetch.Progress) bool { return s.Name == t.Name }); i >= 0 {
		if saved[i].Incarnation != t.Incarnation {
			return nil, &StaleCursorError{Topic: t.Name, Cursor: saved[i].Incarnation, Current: t.Incarnation}
		}

		// A partition that was added since the cursor was saved begins at offset 0.
		positions := make([]ext.Position, max(len(t.Partitions), len(saved[i].Positions)))
		copy(positions, saved[i].Positions)
		return positions, nil
	}

	positions := make([]ext.Position, len(t.Partitions))
	return positions, fetch.Each(ctx, len(positions), func(ctx context.Context, i int) (err error) {
		positions[i], err = fetch.Locate(ctx, r.source, t, uint32(i), r.cfg.Start)
		if positions[i].Guard == ext.NoKeys {
			positions[i].Guard = 0 // it means the same to a reader, and takes less of a cursor
		}
		return err
	})
}

// unbegun returns the partitions whose positions stand for the oldest record, and have no limit.
func (r *Reader) unbegun(topics []metastore.Topic) (places []fetch.Place) {
	for i, p := range r.topics {
		for index, at := range p.Positions {
			if at == ext.Oldest() {
				places = append(places, fetch.Place{Topic: &topics[i], Index: uint32(index)})
			}
		}
	}
	return places
}

// fixStarts replaces those positions with what find knows, and returns their beginnings. A cursor that
// is saved before a partition's turn then shows which of its records are promised.
func (r *Reader) fixStarts(find func(ext.Partition) fetch.Beginning) map[ext.Partition]fetch.Beginning {
	beginnings := map[ext.Partition]fetch.Beginning{}
	for _, p := range r.topics {
		for index, at := range p.Positions {
			if at != ext.Oldest() {
				continue
			}

			partition := ext.Partition{Incarnation: p.Incarnation, Index: uint32(index)}
			if b := find(partition); b.Known() {
				p.Positions[index] = b.At
				if b.At.Offset < b.Limit() { // the offset may expire within seconds
					p.Positions[index] = ext.OldestUpTo(b.Limit())
				}
				beginnings[partition] = b
			}
		}
	}
	return beginnings
}

// startAll starts all streams. With StopAtEnd it waits until they know their ends.
func (r *Reader) startAll(ctx context.Context, topics []metastore.Topic, beginnings map[ext.Partition]fetch.Beginning) {
	ctx, cancel := clock.CancelAfter(ctx, endWait)
	defer cancel()

	var unknown atomic.Int64
	var bounded func()
	if r.cfg.StopAtEnd {
		for _, p := range r.topics {
			unknown.Add(int64(len(p.Positions)))
		}
		bounded = func() {
			if unknown.Add(-1) == 0 {
				cancel()
			}
		}
	}

	for i, p := range r.topics {
		for index := range p.Positions {
			place := fetch.Place{Topic: &topics[i], Index: uint32(index)}
			r.start(p, place, beginnings[place.Partition()], bounded)
		}
	}
	if r.cfg.StopAtEnd {
		<-ctx.Done()
	}
}

func (r *Reader) start(p *fetch.Progress, place fetch.Place, beginning fetch.Beginning, bounded func()) {
	finished := r.loop.watermark(place.Partition())
	s := &fetch.Stream{
		Topic:       place.Topic,
		Index:       place.Index,
		From:        p.Positions[place.Index],
		Beginning:   beginning,
		Search:      r.search,
		Hint:        &finished.hint,
		SkipRemoved: r.cfg.SkipRemoved,
		Bounded:     bounded,
	}
	r.streams[s] = &streamState{topic: p, index: s.Index, finished: finished}
	r.fetcher.Start(r.lifetime, s)
}

// startAdded starts streams for added partitions.
func (r *Reader) startAdded() {
	meta := r.source.Env().Meta
	// Watch fires for a change of any topic, which is costly in a cluster with many topics and readers.
	if len(r.topics) == 1 {
		r.metadata = meta.WatchTopic(r.topics[0].Incarnation)
	} else {
		_, r.metadata = meta.Watch()
	}
	for _, p := range r.topics {
		t, _ := meta.TopicByIncarnation(p.Incarnation) // the streams report a deletion
		for index := len(p.Positions); index < len(t.Partitions); index++ {
			p.Positions = append(p.Positions, ext.Position{}) // all of its records are newer than the reader
			r.start(p, fetch.Place{Topic: &t, Index: uint32(index)}, fetch.Beginning{}, nil)
		}
	}
}

// Records implements stele.TopicReader.Records.
func (r *Reader) Records(ctx context.Context) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		r.loop.begin()
		defer r.loop.end()

		// A body may leave the loop because it failed. Only a new loop shows that it is done with the record.
		if r.brokenAt != nil {
			r.brokenAt.finish()
			r.brokenAt = nil
		}

		for {
			if err := r.interrupted(ctx); err != nil {
				yield(Record{}, err)
				return
			}
			if notify.Closed(r.metadata) {
				r.startAdded()
			}

			var record Record
			step, ok := r.fetcher.Next(&record.Record)
			switch s := step.Stream; {
			case step.IsRecord:
				state := r.streams[s]
				state.moveTo(&step)
				r.appended = time.UnixMilli(step.Stamp)
				record.Topic = s.Topic.Name
				record.Partition = s.Index
				record.Offset = step.At.Offset - 1

				r.brokenAt = state // set first, because the body may panic
				if !yield(record, nil) {
					return
				}
				r.brokenAt = nil
				state.finish()
			case ok:
				r.advance(step)
			case len(r.streams) > 0:
				r.receive(ctx)
			case r.lost != nil:
				r.close(r.lost)
			default:
				return
			}
		}
	}
}

func (r *Reader) receive(ctx context.Context) {
	select {
	case <-r.fetcher.Ready():
	case <-r.metadata:
	case <-ctx.Done():
	case <-r.lifetime.Done():
	}
}

// advance follows a step without a record.
func (r *Reader) advance(c fetch.Step) {
	log := r.source.Env().Logger
	if c.Skipped > 0 {
		log.Warn("reader skipped removed records", zap.Stringer("partition", c.Stream.Name()), zap.Int64("records", c.Skipped))
	}

	switch {
	case errors.Is(c.Err, topic.ErrLost):
		log.Warn("reader skipped a lost partition", zap.Stringer("partition", c.Stream.Name()))
		r.lost = fmt.Errorf("read %v: %w", c.Stream.Name(), c.Err)
		delete(r.streams, c.Stream)
	case c.Err != nil:
		r.close(fmt.Errorf("read %v: %w", c.Stream.Name(), c.Err))
	case c.Last:
		delete(r.streams, c.Stream)
	default:
		r.streams[c.Stream].moveTo(&c)
		r.streams[c.Stream].finish()
	}
}

func (r *Reader) interrupted(ctx context.Context) error {
	switch {
	case ctx == nil:
		return topic.ErrNoContext
	case r.lifetime.Err() != nil:
		return r.closeCause()
	case ctx.Err() == nil:
		return nil
	case r.cfg.StopAtEnd:
		for s := range r.streams {
			return raftlog.Retry(fmt.Errorf("topic: %d partitions are unfinished, including %v: %w", len(r.streams), s.Name(), ctx.Err()))
		}
	}
	return raftlog.Retry(ctx.Err())
}

// closeCause returns why the reader's lifetime has ended.
func (r *Reader) closeCause() error {
	if err := context.Cause(r.lifetime); err != context.Canceled {
		return err
	}
	return raftlog.Retry(topic.ErrClosed)
}

// AppendTime implements stele.TopicReader.AppendTime.
func (r *Reader) AppendTime() time.Time { return r.appended }

// Cursor implements stele.TopicReader.Cursor.
func (r *Reader) Cursor() Cursor {
	if r.search != nil {
		// A tight deadline may have ended NewReader before the search. Without the starts, a reader that
		// continues from this cursor would not notice removed records.
		r.fixStarts(r.search.Await)
		r.search = nil
	}
	return Cursor(fetch.FormatCursor(r.topics))
}

// Close implements stele.TopicReader.Close.
func (r *Reader) Close() { r.close(nil) }
