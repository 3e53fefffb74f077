package kvstate

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
)

// An ageMark is the end of the history at the last CommandAge. It is zero if that left no history.
type ageMark struct {
	revision uint64
	stamp    int64
}

func (a ageMark) encode() []byte {
	return codec.AppendUvarints([]byte{version}, a.revision, uint64(a.stamp))
}

func decodeAgeMark(b []byte) (ageMark, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	a := ageMark{d.Uvarint(), int64(d.UvarintMax(math.MaxInt64))}
	return a, d.End()
}

func readAgeMark(r *pebblestore.Reader) (ageMark, error) {
	b := r.Get([]byte{tableAge})
	if b == nil {
		return ageMark{}, nil
	}
	a, err := decodeAgeMark(b)
	return a, damaged(err)
}

// age applies a CommandAge, unless another has come first.
func (t *change) age(b *pebblestore.Batch, seen int64) (Status, error) {
	m := &t.s.meta
	mark, err := readAgeMark(&b.Reader)
	if err != nil || mark.stamp != seen {
		return StatusConflict, err
	}

	// The history up to the mark has now been kept for a whole step. Its size may have trimmed it already.
	if mark.revision > m.floor {
		b.DeleteRange(historyKey(m.floor+1), historyKey(mark.revision+1))
		m.floor = mark.revision
		m.marks = slices.DeleteFunc(m.marks, func(end uint64) bool { return end <= m.floor })
	}
	t.s.traces.endPart(m.revision, m.floor)

	// Mark the rest for the next step. A stamp of 0 would mean that there is no mark.
	if m.floor < m.revision {
		b.Set([]byte{tableAge}, ageMark{m.revision, max(t.now, 1)}.encode())
	} else {
		b.Delete([]byte{tableAge})
	}
	return StatusOK, nil
}

// ageHistory proposes a CommandAge once per step of erasure, while there is history.
func (s *store) ageHistory(ctx context.Context) {
	rsm.ErasurePolls(ctx, &s.env.Env, func() {
		// Followers wait, so that usually only the leader proposes.
		if clock.Sleep(ctx, s.env.Standby(), nil) != nil {
			return
		}

		due, _ := pebblestore.View(s.DB, s.ageDue) // a failed database stops the store
		if due != nil {
			_, _ = s.env.Handle.Propose(ctx, due.Encode()) // the next poll repeats it
		}
	})
}

// ageDue returns the command to propose, or nil.
func (s *store) ageDue(r *pebblestore.Reader) (*Command, error) {
	m, err := readMeta(r)
	if err != nil || m.floor == m.revision {
		return nil, err
	}

	// A mark far in the future is due too, or a clock that was once ahead would stop erasure.
	mark, err := readAgeMark(r)
	steady := s.time
	if err != nil || (mark.stamp != 0 && steady.Now().Sub(time.UnixMilli(mark.stamp)).Abs() < s.env.ErasureStep) {
		return nil, err
	}
	return &Command{Type: CommandAge, Now: mark.stamp}, nil
}
