package schedulestate

import (
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/codec"
)

// A recurring item remembers the gaps before its Last: the periods whose occurrences it has left out. If clocks
// were ahead and are set back, it goes back to the gap that holds the present. It delivers only in gaps and after
// Last, so no occurrence repeats, and nothing has to know which time was right.

// maxGaps bounds an item's gaps. The earliest are forgotten. It is part of the format.
const maxGaps = 8

// A gap is the period [from, to), in Unix ms.
type gap struct{ from, to uint64 }

// A history says which occurrences of an item may still be delivered.
type history struct {
	gaps []gap // ascending, and before last
	last uint64
}

// open returns the gaps, and then the time after the last occurrence.
func (h history) open() []gap {
	rest := gap{h.last + 1, math.MaxUint64}
	if h.last == 0 {
		rest.from = 0
	}
	return append(slices.Clone(h.gaps), rest)
}

// take accounts for an occurrence in place of the one that was due. It reports false if that may repeat one.
func (h history) take(due, occurrence uint64) (history, bool) {
	all := h.open()
	i := slices.IndexFunc(all, func(g gap) bool { return g.from <= occurrence && occurrence < g.to })
	if i < 0 || occurrence == 0 {
		return h, false
	}
	skipped := gap{max(all[i].from, due), occurrence}
	after := gap{occurrence + 1, all[i].to}
	var before gap
	if all[i].from == 0 { // the item may have been added under a clock that was ahead
		before.to = min(due, occurrence)
	}
	all = slices.DeleteFunc(slices.Replace(all, i, i+1, before, skipped, after), func(g gap) bool { return g.from >= g.to })
	all = all[:len(all)-1]
	return history{all[max(len(all)-maxGaps, 0):], max(h.last, occurrence)}, true
}

// resumption returns the first occurrence that may be delivered once the clocks are back at now, or 0. That is
// before now if the item has left out one that is due.
func (h history) resumption(r rule, now time.Time) uint64 {
	present := uint64(max(now.UnixMilli(), 0))
	for _, g := range h.open() {
		after := max(g.from, 1) - 1
		if g.from == 0 || g.to == math.MaxUint64 {
			after = max(after, present)
		}
		next := r.next(time.UnixMilli(int64(after)))
		if g.to > present && !next.IsZero() && uint64(next.UnixMilli()) < g.to {
			return uint64(next.UnixMilli())
		}
	}
	return 0
}

// choose is like rule.choose. If the clocks have been set forward to just after occurrences that were delivered,
// it continues from those.
func (h history) choose(r rule, first, now time.Time, keep int) time.Time {
	for _, g := range h.open() {
		if int64(g.from) <= first.UnixMilli() || now.Sub(first) <= catchUp {
			continue
		}
		if next := r.next(time.UnixMilli(int64(g.from - 1))); !next.IsZero() && !next.After(now) {
			first = next
		}
	}
	return r.choose(first, now, keep)
}

func gapsKey(id string) []byte { return append([]byte{tableGaps}, id...) }

func (t *tables) gaps(id string) (all []gap) {
	t.row(gapsKey(id), func(d *codec.Decoder) {
		for range d.CountMax(maxGaps, 2) {
			all = append(all, gap{d.UvarintMax(maxMillis), d.UvarintMax(maxMillis)})
		}
	})
	return all
}

// reinsert stores a recurring item with its gaps.
func (s *step) reinsert(due uint64, it *Item, gaps []gap) {
	s.insert(slot{due, s.nextSerial()}, it)
	if len(gaps) > 0 {
		s.writes.Set(gapsKey(it.ID), appendList(nil, gaps, func(g gap, b []byte) []byte { return codec.AppendUvarints(b, g.from, g.to) }))
	}
}
