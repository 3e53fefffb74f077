package topic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// QuarantineSource names a log in quarantine.
type QuarantineSource struct {
	Dir       string // as in Quarantined.Dir
	Partition uint32
	// Replica selects among several replicas of the partition in the directory. If 0, the
	// longest log is read.
	Replica storage.ReplicaID
	// From is the first offset to read. The default is the start of the log.
	From storage.Offset
}

// A QuarantineReader reads the records of a quarantined log. See [storage.QuarantineReader] for
// which records it includes. It is not safe for concurrent use. The directory cannot be removed
// until Close is called.
type QuarantineReader struct {
	frames   *storage.QuarantineReader
	lifetime context.Context
	closed   bool
	next     storage.Offset
	it       batch.Records
	of       storage.Incarnation // incarnation of all batches; zero until one is read
	ended    bool                // corruption extends to the end of the log; see recordOrLost
	inside   bool                // the last error was a bad batch in a valid frame

	survivors *survivors // nil unless compacted records may remain to be read
}

// QuarantineDamageError reports where a quarantined log becomes unreadable. All earlier records
// were read. The outcome is Refused.
type QuarantineDamageError struct {
	Dir       string // the log's directory, relative to the data directory
	Partition uint32
	Offset    storage.Offset // the first unreadable record
	Entry     storage.Index  // the entry that contains it
	Err       error          // a *storage.DamageError, or one that matches ErrCorruptBatch
}

func (e *QuarantineDamageError) Error() string {
	return fmt.Sprintf("topic: partition %d in %s cannot be read from offset %d (entry %d) on: %s",
		e.Partition, e.Dir, e.Offset, e.Entry, wire.ErrorText(e.Err))
}

// Is reports whether target is raftlog.ErrRefused.
func (e *QuarantineDamageError) Is(target error) bool { return target == raftlog.ErrRefused }

// Unwrap returns Err without its outcome.
func (e *QuarantineDamageError) Unwrap() error { return wire.WithoutOutcome(e.Err) }

// ReadQuarantined opens a quarantined log for reading. It contacts no other node and changes
// nothing. It returns storage.ErrNotQuarantined (Refused) if the directory or log does not
// exist, or a disk error (Retry).
func (m *Manager) ReadQuarantined(ctx context.Context, from QuarantineSource) (*QuarantineReader, error) {
	if err := m.begin(ctx); err != nil {
		return nil, request.Explain(ctx, err, "read %q", from.Dir)
	}
	r, err := m.quarantined.read(from)
	return r, request.Explain(ctx, err, "read %q", from.Dir)
}

func (q *quarantine) read(from QuarantineSource) (*QuarantineReader, error) {
	frames, err := q.cfg.Store.ReadQuarantined(from.Dir, from.Partition, from.Replica, q.cfg.Host.Replicas())
	switch {
	case errors.Is(err, storage.ErrNotQuarantined):
		return nil, raftlog.Refused(err)
	case err != nil:
		return nil, raftlog.Retry(err)
	}

	r := NewQuarantineReader(frames, from.From)
	r.lifetime = q.lifetime
	return r, nil
}

// NewQuarantineReader returns a reader of the records in frames, starting at from. Closing it
// closes frames. Use it with [storage.Offline] in place of Manager.ReadQuarantined when the
// node is stopped.
func NewQuarantineReader(frames *storage.QuarantineReader, from storage.Offset) *QuarantineReader {
	r := &QuarantineReader{frames: frames, lifetime: context.Background(), next: from}
	if from > 0 {
		frames.Seek(from)
	}
	r.next = max(from, frames.Log().Start)
	r.detectCompaction(from)
	return r
}

// Source returns the log being read, with From set to the current offset.
func (r *QuarantineReader) Source() QuarantineSource {
	l := r.frames.Log()
	return QuarantineSource{Dir: r.frames.Entry().Dir, Partition: l.Partition, Replica: l.Replica, From: r.next}
}

// Offset returns the offset of the next record.
func (r *QuarantineReader) Offset() storage.Offset { return r.next }

// Incarnation returns the topic incarnation stored in the batches, or zero before the first is
// read.
func (r *QuarantineReader) Incarnation() storage.Incarnation { return r.of }

// Records yields the records from the reader's offset to the end of the log. The caller may
// keep them. After a break, the reader continues after the last record yielded.
//
// An error ends the sequence. After a *QuarantineDamageError, Skip may find more records. Disk
// errors, ErrClosed and ctx.Err() have the outcome Retry.
func (r *QuarantineReader) Records(ctx context.Context) iter.Seq2[ReadRecord, error] {
	return func(yield func(ReadRecord, error) bool) {
		for {
			record, err := r.record(ctx)
			if err == io.EOF || !yield(record, err) || err != nil {
				return
			}
		}
	}
}

// record returns the next record, or io.EOF.
func (r *QuarantineReader) record(ctx context.Context) (ReadRecord, error) {
	if r.closed {
		return ReadRecord{}, raftlog.Retry(fmt.Errorf("%w (%w)", ErrClosed, storage.ErrClosed))
	}
	if err := request.Interrupted(ctx, r.lifetime); err != nil {
		return ReadRecord{}, err
	}

	for {
		if r.ended {
			return ReadRecord{}, io.EOF
		}

		for r.it.Next() {
			if r.it.Offset() < r.next {
				continue
			}
			record := ReadRecord{Record: *r.it.Record(), Offset: r.it.Offset()}
			record.Headers = slices.Clone(record.Headers)
			r.next = record.Offset + 1
			return record, nil
		}
		if err := r.it.Err(); err != nil {
			r.inside = true
			return ReadRecord{}, r.damaged(r.frames.Next()-1, err)
		}

		b, err := r.batch(ctx)
		if err != nil {
			return ReadRecord{}, err
		}
		r.it.Detach() // the caller may keep the previous batch's records
		r.it.Reset(b)
	}
}

// batch returns a copy of the next batch with records at or after the reader's offset, or
// io.EOF.
func (r *QuarantineReader) batch(ctx context.Context) (batch.Batch, error) {
	if r.survivors != nil {
		if b, err := r.survivorBatch(ctx); err != io.EOF {
			return b, err
		}
	}

	for {
		if err := request.Interrupted(ctx, r.lifetime); err != nil {
			return batch.Batch{}, err
		}

		f, err := r.frames.Read()
		var damage *storage.DamageError
		switch {
		case err == io.EOF:
			return batch.Batch{}, err
		case errors.Is(err, storage.ErrNotQuarantined):
			return batch.Batch{}, raftlog.Refused(err)
		case errors.As(err, &damage):
			r.next = max(r.next, r.frames.Offset())
			return batch.Batch{}, r.damaged(r.frames.Next(), err)
		case err != nil:
			return batch.Batch{}, raftlog.Retry(err)
		case f.Verdict != storage.VerdictData || f.NextOffset() <= r.next:
			continue
		}

		r.next = max(r.next, f.BaseOffset)
		b, err := r.batchOf(&f)
		if err != nil {
			r.inside = true
			return batch.Batch{}, r.damaged(f.Index, err)
		}
		return b, nil
	}
}

// batchOf validates and copies the batch in f.
func (r *QuarantineReader) batchOf(f *storage.FrameView) (batch.Batch, error) {
	b, rest, err := batch.Read(slices.Clone(f.Payload))
	switch {
	case err != nil:
		return b, err
	case len(rest) > 0 || b.Kind() != record.KindData || b.Count() != f.Count:
		return b, batch.Corrupt("frame has %d records of kind %d and %d trailing bytes, but declares %d records",
			b.Count(), b.Kind(), len(rest), f.Count)
	case !r.of.IsZero() && r.of != b.Incarnation():
		return b, batch.Corrupt("batch belongs to incarnation %v, but earlier batches to %v", b.Incarnation(), r.of)
	}

	r.of = b.Incarnation()
	b.SetBaseOffset(f.BaseOffset)
	return b, nil
}

func (r *QuarantineReader) damaged(entry storage.Index, err error) error {
	l := r.frames.Log()
	return &QuarantineDamageError{
		Dir:       l.Dir,
		Partition: l.Partition,
		Offset:    r.next,
		Entry:     entry,
		Err:       err,
	}
}

// Skip skips the corrupt batch, or the rest of the segment, after a *QuarantineDamageError. It
// reports whether more data follows. If so, Offset is that of the next record, and the skipped
// ones are lost.
func (r *QuarantineReader) Skip() bool {
	if r.survivors != nil {
		r.inside = false
		r.it.Stop()
		r.next = max(r.next, r.survivors.keep.From)
		return true
	}

	if r.inside {
		r.inside = false
		r.it.Stop()
	} else if !r.frames.Skip() {
		return false
	}
	r.next = max(r.next, r.frames.Offset())
	return true
}

// Close releases the reader. It is idempotent.
func (r *QuarantineReader) Close() {
	r.closed = true
	r.frames.Close()
}
