package topic

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// AdoptConfig identifies a directory without an incarnation marker on a stopped node, and the
// topic it belongs to. See [storage.Adopt] for the checks.
type AdoptConfig struct {
	// FS is the file system. The default is the operating system's.
	FS storage.FS
	// Dir is the node's data directory. It is required.
	Dir string
	// Entry is the directory to adopt, relative to Dir: quarantine/<name>~<n> or topics/<name>.
	// Copy outside data into quarantine/ first, under any name that ends in ~ and a number. It
	// is required.
	Entry string
	// Topic and Incarnation identify the topic that owns the data. Both are required.
	Topic       string
	Incarnation storage.Incarnation
	// Replica and Partition identify the log if Entry directly contains its files. If Replica
	// is 0, Entry contains directories named <partition>.<replica>.
	Replica   storage.ReplicaID
	Partition uint32
	// At is the time recorded in the quarantine reason. It is optional.
	At time.Time
	// DryRun runs the checks without changing anything.
	DryRun bool
}

// Adopt writes the incarnation marker of a directory that lacks one, on a stopped node. It
// first verifies every frame of every log, using a buffer of about 256 KiB, and checks that all
// batches belong to the incarnation. It is durable on success and may be repeated.
//
// The directory does not return to service. It ends up in quarantine with reason
// storage.ReasonAdopted, where RestoreQuarantined can copy its records to a new topic. Adopt
// refuses a corrupt directory, but RestoreQuarantined can restore part of one without a marker.
//
//	Retry    storage.ErrLocked if the node is running; disk errors; ctx ended
//	Refused  *storage.AdoptError and storage.ErrNotQuarantined, which change nothing;
//	         problems with the data directory as a whole
func Adopt(ctx context.Context, cfg AdoptConfig) (storage.Adopted, error) {
	if ctx == nil {
		return storage.Adopted{}, ErrNoContext
	}

	got, err := storage.Adopt(storage.AdoptConfig{
		FS:          cfg.FS,
		Dir:         cfg.Dir,
		Entry:       cfg.Entry,
		Topic:       cfg.Topic,
		Incarnation: cfg.Incarnation,
		Replica:     cfg.Replica,
		Partition:   cfg.Partition,
		At:          cfg.At,
		DryRun:      cfg.DryRun,
		Frame: func(_ storage.QuarantinedLog, f *storage.FrameView) (bool, error) {
			if ctx.Err() != nil {
				return false, ctx.Err()
			}
			return checkIncarnation(f, cfg.Incarnation)
		},
	})

	var refused *storage.AdoptError
	var damage *storage.DamageError
	var format *storage.FormatError
	var recovering *storage.RecoveringError
	switch {
	case err == nil:
		return got, nil
	case errors.As(err, &damage) && damage.Err != nil && !errors.Is(damage.Err, fs.ErrNotExist): // an I/O error
		return got, raftlog.Retry(err)
	case ctx.Err() != nil && errors.Is(err, ctx.Err()):
		return storage.Adopted{}, raftlog.Retry(fmt.Errorf("topic: adopt %q: %w", cfg.Entry, ctx.Err()))
	case errors.As(err, &refused), errors.As(err, &damage), errors.As(err, &format), errors.As(err, &recovering),
		errors.Is(err, storage.ErrNotQuarantined):
		return got, raftlog.Refused(err)
	}
	return got, raftlog.Retry(err)
}

// checkIncarnation verifies that the batch in f belongs to inc, and reports whether it checked.
// It skips refused entries, which may belong to another incarnation.
func checkIncarnation(f *storage.FrameView, inc storage.Incarnation) (checked bool, err error) {
	switch f.Verdict {
	case storage.VerdictData, storage.VerdictDuplicate, storage.VerdictControl, storage.VerdictBoundary:
	default:
		return false, nil
	}

	b, rest, err := batch.Read(f.Payload)
	if err != nil {
		return false, err
	}

	wantsData := f.Verdict == storage.VerdictData || f.Verdict == storage.VerdictDuplicate
	wrongKind := (b.Kind() == record.KindData) != wantsData
	wrongCount := f.Verdict == storage.VerdictData && b.Count() != f.Count
	switch {
	case len(rest) > 0 || wrongKind || wrongCount:
		return false, batch.Corrupt("frame has %d records of kind %d and %d trailing bytes, but declares %d records",
			b.Count(), b.Kind(), len(rest), f.Count)
	case b.Incarnation() != inc:
		return false, fmt.Errorf("topic: batch belongs to incarnation %v", b.Incarnation())
	}
	return true, nil
}
