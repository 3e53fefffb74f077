package topic

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/machine/compact"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// survivors reads the records that compaction kept from the trimmed part of a quarantined log.
// They are in the Keep entries of a finished compaction pass, between newer records.
type survivors struct {
	from    storage.Offset // requested by the caller
	pass    storage.Index  // index of the pass's Begin entry; 0 until located
	cut     storage.Offset
	keep    compact.Command // current Keep command, with the batches not read yet
	leading bool            // the log begins with a compaction pass
	damage  error           // the last corruption that was skipped
}

// detectCompaction prepares r to read compacted records if the log may have any. Each
// compaction pass begins a segment, so only the first frame of each segment is read.
func (r *QuarantineReader) detectCompaction(from storage.Offset) {
	start := r.frames.Offset()
	if max(from, 0) >= start {
		return
	}

	defer r.frames.Seek(NoOffset)
	for leading := true; ; leading = false {
		f, err := r.frames.Read()
		begins := batch.CompactionOf(f.Payload).Op == compact.OpBegin
		if begins || (err != nil && err != io.EOF) {
			r.survivors = &survivors{from: max(from, 0), cut: start, leading: leading}
		}
		if begins {
			r.next = r.survivors.from
			return
		}
		if !r.frames.Skip() {
			return
		}
	}
}

// nextCommand returns the next compaction command that can be read, or io.EOF.
func (r *QuarantineReader) nextCommand(ctx context.Context) (compact.Command, error) {
	for {
		if err := request.Interrupted(ctx, r.lifetime); err != nil {
			return compact.Command{}, err
		}

		switch f, err := r.frames.Read(); {
		case errors.Is(err, storage.ErrNotQuarantined):
			return compact.Command{}, raftlog.Refused(err)
		case errors.As(err, new(*storage.DamageError)):
			r.survivors.damage = err
			if !r.frames.Skip() {
				return compact.Command{}, io.EOF
			}
		case err == io.EOF:
			return compact.Command{}, err
		case err != nil:
			return compact.Command{}, raftlog.Retry(err)
		default:
			if c := batch.CompactionOf(f.Payload); c.Op != 0 {
				return c, nil
			}
		}
	}
}

// locatePass chooses the first compaction pass that begins and finishes in the log. If corruption
// hides it, the pass that begins the log is used.
func (r *QuarantineReader) locatePass(ctx context.Context) error {
	s := r.survivors
	r.frames.Seek(NoOffset)
	defer r.frames.Seek(NoOffset)

	for first := r.frames.Next(); s.pass == 0; {
		switch c, err := r.nextCommand(ctx); {
		case err == io.EOF:
			s.pass = first
			if s.damage == nil && !s.leading { // retention trimmed the log, not compaction
				r.next = s.cut
			}
		case err != nil:
			return err
		case c.Op == compact.OpFinish && c.Revision >= first:
			s.pass = c.Revision
			s.cut = c.To
			fallthrough
		default:
			r.next = s.from
		}
	}
	return nil
}

// survivorBatch returns the next batch of compacted records, or io.EOF after the last.
func (r *QuarantineReader) survivorBatch(ctx context.Context) (batch.Batch, error) {
	s := r.survivors
	if s.pass == 0 {
		if err := r.locatePass(ctx); err != nil {
			return batch.Batch{}, err
		}
	}

	for r.next < s.cut {
		if s.keep.From > r.next { // records are missing; Skip continues at s.keep.From
			return batch.Batch{}, r.damaged(r.frames.Next(), cmp.Or(s.damage, batch.Corrupt("compacted records are missing")))
		}
		if len(s.keep.Batches) > 0 {
			b, rest, err := batch.Read(s.keep.Batches)
			s.keep.Batches = rest
			if err == nil {
				r.of = b.Incarnation()
				return b, nil
			}
		}

		switch c, err := r.nextCommand(ctx); {
		case err == io.EOF:
			s.keep.From = s.cut
		case err != nil:
			return batch.Batch{}, err
		case c.Op == compact.OpKeep && c.Revision == s.pass && c.To > r.next:
			s.keep = compact.Command{From: c.From, Batches: slices.Clone(c.Batches)}
		}
	}

	r.survivors = nil
	r.frames.Seek(s.cut)
	return batch.Batch{}, io.EOF
}
