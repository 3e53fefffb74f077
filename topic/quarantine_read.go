package topic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
)

// QuarantineSource names a log in quarantine.
type QuarantineSource struct {
	Dir       string // of Quarantined
	Partition uint32
	// Replica chooses one of several replicas of the partition that are in the
	// directory. 0: the one that goes farthest.
	Replica storage.ReplicaID
	// From is the offset of the first record that is wanted. Default: all that there
	// are.
	From storage.Offset
}

// QuarantineReader reads the records of a log in quarantine. See
// storage.QuarantineReader for what they are, and what is not among them. It is for
// one goroutine, and has none. Close has to be called: until then nothing destroys
// the directory.
type QuarantineReader struct {
	frames *storage.QuarantineReader
	life   context.Context
	closed bool
	next   storage.Offset
	it     batch.Records
	of     storage.Incarnation // that all batches are of; zero: none was read
	ended  bool                // behind damage to the log's end; see recordOrLost
	inside bool                // what ended the last call is wrong inside of a frame that is right

	survivors *survivors // nil unless compacted records may remain to be read
}

// QuarantineDamageError says from where on a log in quarantine cannot be read. What
// is before it was read. It is Refused.
type QuarantineDamageError struct {
	Dir       string // of the log, relative to the node's directory
	Partition uint32
	Offset    storage.Offset // of the first record that cannot be read
	Entry     storage.Index  // that it is in
	Err       error          // a *storage.DamageError, or one that matches ErrCorruptBatch
}

func (e *QuarantineDamageError) Error() string {
	return fmt.Sprintf("topic: partition %d in %s cannot be read from offset %d (entry %d) on: %s", e.Partition, e.Dir, e.Offset, e.Entry, wire.ErrorText(e.Err))
}

// Is gives the error its outcome: refused.
func (e *QuarantineDamageError) Is(target error) bool { return target == raftlog.ErrRefused }

// Unwrap gives what is wrong.
func (e *QuarantineDamageError) Unwrap() error { return wire.WithoutOutcome(e.Err) }

// ReadQuarantined opens a log in quarantine, to look at its records. Nothing is
// asked, and nothing changed. Errors: storage.ErrNotQuarantined (Refused), also if
// the directory has no such log; what the disk says (Retry).
func (m *Manager) ReadQuarantined(ctx context.Context, from QuarantineSource) (*QuarantineReader, error) {
	if err := m.begin(ctx); err != nil {
		return nil, request.Explain(ctx, err, "read %q", from.Dir)
	}
	r, err := m.readQuarantined(from)
	return r, request.Explain(ctx, err, "read %q", from.Dir)
}

func (m *Manager) readQuarantined(from QuarantineSource) (*QuarantineReader, error) {
	frames, err := m.cfg.Store.ReadQuarantined(from.Dir, from.Partition, from.Replica, m.cfg.Host.Replicas())
	switch {
	case errors.Is(err, storage.ErrNotQuarantined):
		return nil, raftlog.Refused(err)
	case err != nil:
		return nil, raftlog.Retry(err)
	}
	r := NewQuarantineReader(frames, from.From)
	r.life = m.life
	return r, nil
}

// NewQuarantineReader reads the records of frames from an offset on. Closing it
// closes frames. It is what Manager.ReadQuarantined does, for directories whose node
// does not run (storage.Offline).
func NewQuarantineReader(frames *storage.QuarantineReader, from storage.Offset) *QuarantineReader {
	r := &QuarantineReader{frames: frames, life: context.Background(), next: from}
	if from > 0 {
		frames.Seek(from)
	}
	r.next = max(from, frames.Log().Start)
	r.detectCompaction(from)
	return r
}

// Source is which log is read, as far as the reader has come.
func (r *QuarantineReader) Source() QuarantineSource {
	l := r.frames.Log()
	return QuarantineSource{Dir: r.frames.Entry().Dir, Partition: l.Partition, Replica: l.Replica, From: r.next}
}

// Offset is that of the record that comes next.
func (r *QuarantineReader) Offset() storage.Offset { return r.next }

// Incarnation is the life of the topic for which the records were appended, as they
// say themselves; zero: none was read yet.
func (r *QuarantineReader) Incarnation() storage.Incarnation { return r.of }

// Records returns the records from the reader's offset on, to the end of the log.
// Only if it cannot go on it yields an error, the last: a *QuarantineDamageError,
// behind which Skip may find more; ctx.Err(), ErrClosed (Retry); what the disk says
// (Retry). Breaking out of the loop is not an error; the reader's offset is then
// behind the last record that was yielded.
//
// Records are the caller's to keep.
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

// record returns the next record. io.EOF: there is none.
func (r *QuarantineReader) record(ctx context.Context) (ReadRecord, error) {
	if r.closed {
		return ReadRecord{}, raftlog.Retry(fmt.Errorf("%w (%w)", ErrClosed, storage.ErrClosed))
	}
	if err := request.Interrupted(ctx, r.life); err != nil {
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
		r.it.Detach() // the last batch's records are the caller's
		r.it.Reset(b)
	}
}

// batch returns the next batch with records at or behind the reader's offset, whose
// bytes are nobody else's. io.EOF: there is none.
func (r *QuarantineReader) batch(ctx context.Context) (batch.Batch, error) {
	if r.survivors != nil {
		if b, err := r.survivorBatch(ctx); err != io.EOF {
			return b, err
		}
	}
	for {
		if err := request.Interrupted(ctx, r.life); err != nil {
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

// Of is the batch that a frame holds.
func (r *QuarantineReader) batchOf(f *storage.FrameView) (batch.Batch, error) {
	b, rest, err := batch.Read(slices.Clone(f.Payload))
	switch {
	case err != nil:
		return b, err
	case len(rest) > 0 || b.Kind() != KindData || b.Count() != f.Count:
		return b, batch.Corrupt("%d records of kind %d and %d bytes more, in a frame of %d", b.Count(), b.Kind(), len(rest), f.Count)
	case !r.of.IsZero() && r.of != b.Incarnation():
		return b, batch.Corrupt("it is of incarnation %v, those before it are of %v", b.Incarnation(), r.of)
	}
	r.of = b.Incarnation()
	b.SetBaseOffset(f.BaseOffset)
	return b, nil
}

func (r *QuarantineReader) damaged(entry storage.Index, err error) error {
	l := r.frames.Log()
	return &QuarantineDamageError{Dir: l.Dir, Partition: l.Partition, Offset: r.next, Entry: entry, Err: err}
}

// Skip leaves behind what cannot be read, after a *QuarantineDamageError. It reports
// whether there is more; Offset is then that of the next record: those before it are
// lost. What it leaves out is a batch, or the rest of a segment.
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

// Close ends the reader. It is idempotent.
func (r *QuarantineReader) Close() {
	r.closed = true
	r.frames.Close()
}
