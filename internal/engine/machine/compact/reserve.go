package compact

import (
	"context"
	"errors"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A pass writes before it frees, so a full disk refuses it. It may use the reserve if it is sure to finish there.
// One that stopped halfway would free nothing, and use up the space that the other ways to remove data need.

// A passSize is how many bytes a pass copies, as of some facts.
type passSize struct {
	of    passInput
	bytes int64
}

// A passInput holds what the size of a pass depends on.
type passInput struct {
	revision                            storage.Index
	start, end, limit, covered, horizon storage.Offset
}

// advance is Limits.advance, which it repeats in the reserve if the disk is full and the pass fits.
func (w *Worker) advance(p Partition, f *Facts) (bool, error) {
	more, err := w.Limits.advance(w.Env.Life, p, f)
	full, refused := errors.AsType[*raftlog.DiskFullError](err)
	if !refused {
		return more, err
	}

	reserve := w.Env.Store.BackedReserve(full.Reserve)
	if !fitsReserve(0, full.Left, reserve) {
		return false, err // no pass fits, so there is no need to measure this one
	}

	// The refused attempt may have copied some records.
	now, factsErr := p.Facts()
	if factsErr != nil {
		return false, factsErr
	}
	now.Erased = f.Erased

	bytes, sizeErr := w.sizeOfPass(p, now)
	if sizeErr != nil || !fitsReserve(bytes, full.Left, reserve) {
		return false, errors.Join(err, sizeErr)
	}

	p.UseReserve(true)
	defer p.UseReserve(false)
	return w.Limits.advance(w.Env.Life, p, &now)
}

// fitsReserve reports whether a pass that copies bytes leaves half of the reserve. Its entries count twice: once
// for the journal and once for the log.
func fitsReserve(bytes, left, reserve int64) bool { return left-2*bytes > reserve/2 }

// sizeOfPass returns how many bytes the pending pass has yet to copy, or a new one if there is none. It reads the
// log only if that may have changed.
func (w *Worker) sizeOfPass(p Partition, f Facts) (int64, error) {
	if f.Pending.Begin == 0 {
		f.Pending = Generation{Begin: 1, Cut: f.End, Origin: Origin{Clean: f.Current.Clean, Horizon: f.horizon()}}
	}

	input := passInput{f.Revision, f.Start, f.Pending.Cut, f.limit(), f.Pending.Covered(), f.Pending.Horizon}
	if p.size.of == input {
		return p.size.bytes, nil
	}

	dry := &dryRun{Log: p}
	if _, err := w.Limits.advance(w.Env.Life, dry, &f); err != nil {
		return 0, err
	}
	p.size = passSize{input, dry.bytes}
	return dry.bytes, nil
}

// A dryRun is a Log that counts the records in its commands, and commits nothing.
type dryRun struct {
	Log
	bytes int64
}

func (d *dryRun) Propose(_ context.Context, c Command) error {
	d.bytes += int64(len(c.Batches))
	return nil
}

func (d *dryRun) Expire(context.Context, storage.Offset) error { return nil }
