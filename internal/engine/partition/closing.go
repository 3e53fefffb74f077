package partition

import (
	"errors"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// closing is the part of a partition's replicated state that says whether it accepts records.
//
//	seal        closes the partition permanently
//	retire n    closes it until restore n or higher
//	restore n   reverses retire n or lower
//
// n is the number of a soft deletion (metastore.Deletion), which only rises. An entry with an
// outdated number has no effect, and restore n wins over retire n in either order, so late and
// repeated entries are harmless. The proposer of an outdated retire gets ErrSuperseded, and
// must not assume that the partition is closed.
//
// A forced recovery can leave a partition closed for a deletion that the metadata consider
// undone (metastore.Store.TakenBack). The next write then makes the leader propose the restore.
// Stale metadata are safe for that; package metastore explains why it cannot reverse a deletion
// that is in force.
type closing struct {
	sealed bool
	last   uint64 // number of the latest soft deletion, or 0
	open   bool   // that deletion was undone
}

// refuses returns why records are rejected, or nil.
func (c closing) refuses() error {
	switch {
	case c.sealed:
		return record.ErrSealed
	case c.last > 0 && !c.open:
		return &RetiredError{c.last}
	}
	return nil
}

// A RetiredError is record.ErrRetired with the number of the deletion.
type RetiredError struct{ Number uint64 }

func (*RetiredError) Error() string { return record.ErrRetired.Error() }
func (*RetiredError) Unwrap() error { return record.ErrRetired }

// retire closes the partition for a soft deletion.
func (c *closing) retire(number uint64) error {
	if number < c.last || (number == c.last && c.open) {
		return ErrSuperseded
	}
	c.last = number
	c.open = false
	return nil
}

// restore reverses a soft deletion.
func (c *closing) restore(number uint64) error {
	switch {
	case c.sealed:
		return record.ErrSealed
	case number < c.last:
		return ErrSuperseded
	}
	c.last = number
	c.open = true
	return nil
}

// applyClosing applies an entry that closes the partition for a soft deletion (KindRetire) or
// reopens it (KindRestore).
func (s *State) applyClosing(b batch.Batch) Decision {
	change := s.closing.restore
	if b.Kind() == record.KindRetire {
		change = s.closing.retire
	}
	if err := change(b.Deletion()); err != nil {
		return s.refuse(err)
	}
	return Decision{Verdict: storage.VerdictControl, Base: s.next}
}

// ErrSuperseded rejects a retire or restore entry whose deletion was undone or followed by
// another. The caller must look the topic up again.
var ErrSuperseded = raftlog.Retry(errors.New("topic: the deletion was undone or superseded by a later one"))
