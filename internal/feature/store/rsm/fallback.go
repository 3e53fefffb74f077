package rsm

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/health/problem"
)

// A replica that cannot restore a snapshot tries the others that the topic has, and then the whole log.
// The failed Restore may have left anything, so only another Restore makes the machine usable again.

// maxInitial bounds the snapshot of a machine in its initial state, in bytes.
const maxInitial = 4 << 20

// errSkipped makes the replica look for another snapshot.
var errSkipped = errors.New("state: a snapshot was skipped")

// A fallback is what a replica remembers while it looks for a snapshot that it can restore.
type fallback struct {
	skipped []uint64      // the ids of the snapshots that have failed
	cause   error         // why the first did
	initial *bytes.Buffer // a snapshot of the machine before its first use, or nil
}

// skip notes that a snapshot cannot be restored, and returns errSkipped.
func (r *Replica[R]) skip(m marker, cause error) error {
	r.logger.Warn("cannot restore a snapshot; looking for another", zap.Int64("offset", int64(m.next)), zap.Error(cause))

	f := &r.fallback
	f.skipped = append(f.skipped, m.id)
	f.cause = cmp.Or(f.cause, fmt.Errorf("%w (snapshot at offset %d)", cause, m.next))

	// Otherwise one more such snapshot would trim away the last one that can be read.
	r.supersede(m.next)
	return errSkipped
}

// exhausted returns the error of a replica that has skipped every snapshot.
func (f *fallback) exhausted() error {
	return fmt.Errorf("%w; there is nothing to fall back on: "+
		"run a build that can read it, or call Snapshot on a copy that is still open", f.cause)
}

// endFallback reports the snapshots that were skipped, now that the machine has a state again.
func (r *Replica[R]) endFallback() {
	if cause := r.fallback.cause; cause != nil {
		problems := r.log.env.Problems
		problems.Note(problem.SnapshotUnreadable, problem.Subject{Node: problems.Node(), Topic: r.log.topic.Name}, cause.Error())
	}
	r.fallback = fallback{}
}

// keepInitial saves the state of an unused machine, in case the log must be applied from its start.
func (r *Replica[R]) keepInitial() {
	// A database without a position may hold a part of an earlier Restore.
	if r.durable != nil {
		return
	}

	var b bytes.Buffer
	if r.runSnapshot(func() error { return copySnapshot(boundedWriter{&b}, r.machine.Snapshot) }) == nil {
		r.fallback.initial = &b
	}
}

// restoreInitial undoes the calls of Restore that have failed.
func (r *Replica[R]) restoreInitial() error {
	f := &r.fallback
	if f.initial == nil || r.call("Restore", func() error { return r.machine.Restore(f.initial) }) != nil {
		return f.exhausted()
	}
	return nil
}

// A boundedWriter accepts up to maxInitial bytes.
type boundedWriter struct{ to *bytes.Buffer }

func (w boundedWriter) Write(p []byte) (int, error) {
	if w.to.Len()+len(p) > maxInitial {
		return 0, io.ErrShortWrite
	}
	return w.to.Write(p)
}
