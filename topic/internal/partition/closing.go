package partition

import (
	"errors"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/record"
)

// closing is whether a partition takes records. It is a part of the partition's
// state, and so decided by the entries of its group alone.
//
//	seal          nothing is ever appended behind it
//	retire n      nothing is appended behind it, until restore n or a later one
//	restore n     what retire n, or an earlier one, closed is open again
//
// n is the number of a deletion with a grace (metastore.Deletion), which rises along
// the topic's life. A retire or restore of a deletion that has passed changes
// nothing, and restore n comes after retire n whatever the order of their entries:
// so whoever was told to close or open a partition, and does so late, does no harm,
// and each entry may be repeated. Who proposes a retire hears that it was passed,
// and may not believe then that the partition is closed.
//
// A partition may have been closed for a deletion that a forced recovery has made
// undone: the metadata lost that it was begun, or the partition that it was taken back.
// Then whoever writes to it meets a retire of a deletion that the metadata say was
// taken back (metastore.Store.TakenBack), and the leader proposes the restore. It may
// do so by what it knows, however old that is: package metastore says why no deletion
// that stands is opened by that (I11).
type closing struct {
	sealed bool
	last   uint64 // number of the last deletion with a grace that was heard of; 0: none
	open   bool   // and it was taken back
}

// refuses returns why records are refused; nil: they are not.
func (c closing) refuses() error {
	switch {
	case c.sealed:
		return record.ErrSealed
	case c.last > 0 && !c.open:
		return &RetiredError{c.last}
	}
	return nil
}

// RetiredError is ErrRetired by a deletion.
type RetiredError struct{ Number uint64 }

func (*RetiredError) Error() string { return record.ErrRetired.Error() }
func (*RetiredError) Unwrap() error { return record.ErrRetired }

// retire closes for a deletion.
func (c *closing) retire(number uint64) error {
	if number < c.last || number == c.last && c.open {
		return ErrSuperseded
	}
	c.last, c.open = number, false
	return nil
}

// restore opens what a deletion closed.
func (c *closing) restore(number uint64) error {
	switch {
	case c.sealed:
		return record.ErrSealed
	case number < c.last:
		return ErrSuperseded
	}
	c.last, c.open = number, true
	return nil
}

// applyClosing applies a KindRetire or KindRestore.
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
var ErrSuperseded = raftlog.Retry(errors.New("topic: a later deletion was heard of, or this one was taken back"))
