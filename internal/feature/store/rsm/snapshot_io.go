package rsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A snapshotWriter appends a snapshot's chunks, one at a time.
type snapshotWriter struct {
	ctx      context.Context
	log      *Log
	producer *topic.Producer
	pace     pace
	marker   marker
	chunks   uint64
	buf      []byte
	next     nextChunk // for the bytes in buf
	stored   time.Time // when the last chunk was committed
	err      error
}

// writeSnapshot stores a snapshot that was taken at p, and returns the offset of the entry that
// commits it.
func (l *Log) writeSnapshot(ctx context.Context, p progress, pace pace, write func(io.Writer) error) (storage.Offset, error) {
	m, err := l.writeChunks(ctx, p, pace, write)
	if err != nil {
		return 0, err
	}
	return l.appendMarker(ctx, m)
}

// appendMarker commits a snapshot whose chunks are stored, and returns the offset of its entry.
func (l *Log) appendMarker(ctx context.Context, m marker) (storage.Offset, error) {
	offset, hold, err := l.append(ctx, envelope{kind: kindMarker}, m.encode())
	hold.Release()
	return offset, err
}

// writeChunks stores the chunks of a snapshot or a load. They have no effect until the marker that it
// returns, whose id is not 0, is in the log. After an error, the marker describes the chunks that were sent.
func (l *Log) writeChunks(ctx context.Context, p progress, pace pace, write func(io.Writer) error) (marker, error) {
	producer, err := l.manager.NewProducer(topic.ProducerConfig{Codec: topic.CodecS2})
	if err != nil {
		return marker{}, err
	}
	defer abort(producer)

	w := &snapshotWriter{
		ctx:      ctx,
		log:      l,
		producer: producer,
		pace:     pace,
		marker:   marker{id: l.env.Rand() | 1, progress: p},
		next:     nextChunk{bytes: fullChunkBytes}, // a small snapshot is one chunk at any pace
	}
	if err := write(w); err != nil && w.err == nil {
		return w.marker, err
	}
	w.flush()
	return w.marker, w.err
}

func (w *snapshotWriter) Write(p []byte) (n int, _ error) {
	for n < len(p) && w.err == nil {
		if len(w.buf) == w.next.bytes {
			w.flush()
			continue
		}
		take := min(len(p)-n, w.next.bytes-len(w.buf))
		w.buf = append(w.buf, p[n:n+take]...)
		n += take
	}
	return n, w.err
}

func (w *snapshotWriter) flush() {
	if w.err != nil {
		return
	}

	// Filling the chunk was part of the pause. An ended context fails the write below.
	if rest := w.next.pause - time.Since(w.stored); rest > 0 {
		_ = clock.Sleep(w.ctx, rest, nil)
	}

	m := &w.marker
	key := chunkKey{m.id, m.next, w.chunks}.encode()
	began := time.Now()
	offset, hold, err := w.log.produce(w.ctx, w.producer, snapshots, topic.Record{Key: key, Value: w.buf})
	hold.Release()
	m.last = offset
	w.err = err

	if w.chunks == 0 {
		m.first = m.last
	}
	m.size += int64(len(w.buf))
	m.checksum = codec.UpdateChecksum(m.checksum, w.buf)
	w.chunks++

	w.stored = time.Now()
	w.next = w.pace(storedChunk{
		data:  w.buf,
		took:  w.stored.Sub(began),
		total: m.size,
	})
	w.buf = w.buf[:0]
}

// A snapshotReader streams a snapshot. It verifies it before it returns io.EOF.
type snapshotReader struct {
	ctx      context.Context
	marker   marker
	cursor   *cursor
	chunks   uint64
	size     int64
	checksum uint32
	buf      []byte
	err      error
}

func (r reader) readSnapshot(ctx context.Context, m marker) *snapshotReader {
	return &snapshotReader{ctx: ctx, marker: m, cursor: r.newCursor(snapshots, m.first)}
}

func (r *snapshotReader) Read(p []byte) (int, error) {
	for len(r.buf) == 0 && r.err == nil {
		r.err = r.nextChunk()
	}
	if len(r.buf) == 0 {
		return 0, r.err
	}
	n := copy(p, r.buf)
	r.buf = r.buf[n:]
	return n, nil
}

func (r *snapshotReader) nextChunk() error {
	m := &r.marker
	if r.cursor.next > m.last {
		if r.size != m.size || r.checksum != m.checksum {
			return fmt.Errorf("%w: the snapshot at offset %d fails its checksum", errMalformed, m.next)
		}
		return io.EOF
	}

	record, err := r.cursor.read(r.ctx)
	if err != nil {
		return err
	}

	// Notices and the chunks of concurrent snapshots may lie between this one's.
	key, err := decodeChunkKey(record.Key)
	if err == nil && key.id == m.id && key.number == r.chunks {
		r.buf = record.Value
		r.chunks++
		r.size += int64(len(r.buf))
		r.checksum = codec.UpdateChecksum(r.checksum, r.buf)
	}
	return err
}

// A search looks for a snapshot within the bounds that the partitions had when it began.
type search struct {
	reader
	start, end [2]storage.Offset // by partition
	skipped    []uint64          // ids of snapshots
}

func (r reader) newSearch(ctx context.Context) (s search, err error) {
	s.reader = r
	// Read the commands' bounds first, so that every snapshot committed within them has its chunks
	// within the bounds too.
	for p := uint32(commands); p <= snapshots && err == nil; p++ {
		s.start[p], s.end[p], err = r.logs[p].Bounds(ctx)
	}
	return s, err
}

// findSnapshot returns a snapshot from which the log continues. It returns nil if there is
// none and the log is complete, and otherwise ErrNoSnapshot.
// If load is not nil, the result is that load or, if its chunks are gone, a later snapshot. It is none of
// the skipped ids.
func (r reader) findSnapshot(ctx context.Context, load *marker, skipped []uint64) (*marker, error) {
	for failed := (search{}); ; {
		s, err := r.newSearch(ctx)
		if err != nil {
			return nil, err
		}
		s.skipped = skipped
		m, err := s.run(ctx, load)
		switch {
		case errors.Is(err, errTrimmed):
		case m != nil || err != nil || s.start[commands] == 0:
			return m, err
		case s.start == failed.start: // no trim happened between two searches
			return nil, ErrNoSnapshot
		default:
			failed = s
		}
	}
}

// run searches for a snapshot. It first tries the one that wrote the newest chunk, whose commit
// entry (marker) is near the end of the log.
func (s *search) run(ctx context.Context, load *marker) (*marker, error) {
	if load != nil {
		if ok, err := s.canRestore(ctx, *load); ok || err != nil {
			return load, err
		}
		s.start[commands] = max(s.start[commands], load.next) // anything earlier leads to the load again
	}

	if s.start[snapshots] == s.end[snapshots] {
		return nil, nil
	}
	newest, err := s.chunkAt(ctx, s.end[snapshots]-1)
	if err != nil {
		return nil, err
	}
	from := min(max(newest.next, s.start[commands]), s.end[commands])
	if m, err := s.scan(ctx, from, s.end[commands]); m != nil || err != nil {
		return m, err
	}
	return s.scan(ctx, s.start[commands], from)
}

// scan returns the first snapshot committed in a range of the log that can be restored.
func (s *search) scan(ctx context.Context, from, to storage.Offset) (*marker, error) {
	for c := s.newCursor(commands, from); c.next < to; {
		record, err := c.read(ctx)
		if err != nil {
			return nil, err
		}
		if e, err := decodeEnvelope(record.Key); err != nil {
			return nil, err
		} else if e.kind != kindMarker {
			continue
		}

		m, err := decodeMarker(record.Value)
		if err != nil {
			return nil, err
		}
		if ok, err := s.canRestore(ctx, m); ok || err != nil {
			return &m, err
		}
	}
	return nil, nil
}

// canRestore reports whether the topic has a snapshot's chunks and the entries after it.
func (s *search) canRestore(ctx context.Context, m marker) (bool, error) {
	if slices.Contains(s.skipped, m.id) {
		return false, nil
	}
	if m.next < s.start[commands] || m.first < s.start[snapshots] || m.last >= s.end[snapshots] {
		return false, nil
	}

	// The snapshot's offsets may have been reused. If the last chunk is there, so are the others.
	last, err := s.chunkAt(ctx, m.last)
	return err == nil && last.id == m.id, err
}

func (r reader) chunkAt(ctx context.Context, offset storage.Offset) (chunkKey, error) {
	record, err := r.newCursor(snapshots, offset).read(ctx)
	if err != nil {
		return chunkKey{}, err
	}
	return decodeChunkKey(record.Key)
}
