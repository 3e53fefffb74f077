package pebblestore

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// Pebble steps over deleted keys until they are compacted, so a program that keeps listing and deleting
// the first keys of a range would walk all earlier ones each time. A DB therefore remembers long gaps
// between its keys. A scan that has walked one leaves a hint, the next Commit measures the gap, and later
// scans seek past it. That Commit may never come, so a View also shows the gap to other views until then.
// Gaps are local and in memory, and have no effect on results.
//
// Backwards, Pebble also steps over all old versions of a key, which it skips in the other direction. A backward scan
// therefore remembers the gap above such a key, however short. That tells later scans the key, which they read forwards.
const (
	// minGap is the number of steps from which a gap is remembered. A seek counts as seekSteps.
	minGap    = 128
	seekSteps = 8
	maxGaps   = 256
	maxHints  = 64
)

// A gap is a range [first, end) of stored keys of which none exists. Its slices are immutable.
type gap struct {
	first, end []byte
	rest       bool // it is what follows a key that was set in a gap
	back       bool // a backward scan has found it, so it is useful even without deleted keys
}

// A gapList is sorted, and its gaps are disjoint.
type gapList []gap

// from returns the index of the first gap that ends after key.
func (l gapList) from(key []byte) int {
	return sort.Search(len(l), func(i int) bool { return bytes.Compare(l[i].end, key) > 0 })
}

// covers reports whether g is within one of the gaps.
func (l gapList) covers(g gap) bool {
	i := l.from(g.first)
	return i < len(l) && bytes.Compare(l[i].first, g.first) <= 0 && bytes.Compare(g.end, l[i].end) <= 0
}

// with returns l with g, which replaces the gaps that it overlaps. It reuses l.
func (l gapList) with(g gap) gapList {
	if len(l) == maxGaps {
		i := rand.N(len(l))
		l = slices.Delete(l, i, i+1)
	}

	i := l.from(g.first)
	j := i
	for ; j < len(l) && bytes.Compare(l[j].first, g.end) < 0; j++ {
		if bytes.Compare(l[j].first, g.first) < 0 {
			g.first = l[j].first
		}
		if bytes.Compare(l[j].end, g.end) > 0 {
			g.end = l[j].end
		}
	}
	return slices.Replace(l, i, j, g)
}

// gaps are those of a DB. Only the goroutine that updates it uses pending and changed.
type gaps struct {
	pending gapList // also empty with the writes since the last Commit
	changed bool
	shown   atomic.Pointer[gapList] // for View; immutable, and replaced before it ceases to be true
	hints   chan gap                // were empty when a scan walked them

	mu struct { // held to replace shown
		sync.Mutex
		shared bool // shown has gaps from share, which fill knows nothing of
	}
}

// fill splits the gap in which a key is set, if there is one.
func (g *gaps) fill(key []byte) {
	i := g.pending.from(key)
	if i == len(g.pending) || bytes.Compare(key, g.pending[i].first) < 0 {
		return
	}

	old := g.pending[i]
	after := keyAfter(key)
	g.changed = true
	g.pending[i] = gap{first: after, end: old.end, rest: true}
	if bytes.Equal(after, old.end) {
		g.pending = slices.Delete(g.pending, i, i+1)
	}

	// Rising keys would fill the list with the useless gaps between them.
	if !bytes.Equal(key, old.first) && (!old.rest || len(g.pending) < maxGaps/2) {
		g.pending = g.pending.with(gap{first: old.first, end: after[:len(key)]})
	}
}

func keyAfter(key []byte) []byte { return slices.Concat(key, []byte{0}) }

// show replaces the gaps that views use by the pending ones.
func (g *gaps) show() {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.changed || g.mu.shared {
		g.changed = false
		g.mu.shared = false
		g.shown.Store(new(slices.Clone(g.pending)))
	}
}

func (g *gaps) forget() {
	g.pending = nil
	g.changed = true
	g.show()
}

// share shows other views a gap that one has walked in the generation seen. It is safe for concurrent use.
// A write withdraws the gap by calling show, after it has advanced the generation and before it sets a key.
func (g *gaps) share(walked gap, store *generation, seen uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()

	var known gapList
	if shown := g.shown.Load(); shown != nil {
		known = *shown
	}
	if store.unchangedSince(seen) && !known.covers(walked) {
		g.mu.shared = true
		g.shown.Store(new(slices.Clone(known).with(walked)))
	}
}

// hint passes on a gap that a scan has walked, unless too many are waiting. It is safe for concurrent use.
func (g *gaps) hint(walked gap) {
	select {
	case g.hints <- walked:
	default:
	}
}

// measure adds what is still empty of the hints. The store must have no uncommitted writes.
func (g *gaps) measure(db *pebble.DB) error {
	for range len(g.hints) {
		hint := <-g.hints
		r := Reader{from: db, gaps: &g.pending}
		r.walked = func(found gap) {
			g.pending = g.pending.with(found)
			g.changed = true
		}

		empty := true
		r.scanStored(hint.first, hint.end, func(_, _ []byte) bool { empty = false; return true })
		if r.err != nil {
			return r.err
		}
		if empty && hint.back {
			r.walked(hint)
		}
	}
	g.show()
	return nil
}

// stretch returns the first part of [first, end) that is outside the known gaps. It may be empty.
func (r *Reader) stretch(first, end []byte) (_, _ []byte, last bool) {
	if r.gaps == nil || end == nil {
		return first, end, true
	}
	for _, g := range (*r.gaps)[r.gaps.from(first):] {
		switch {
		case bytes.Compare(g.first, end) >= 0:
			return first, end, true
		case bytes.Compare(g.first, first) > 0:
			return first, g.first, false
		case bytes.Compare(g.end, end) >= 0:
			return end, end, true
		}
		first = g.end
	}
	return first, end, true
}

// scanStored is Scan for stored keys. It is done with first before it calls f.
func (r *Reader) scanStored(first, end []byte, f func(key, value []byte) bool) {
	lower, upper, last := r.stretch(first, end)
	it, err := r.from.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		r.fail(err)
		return
	}
	defer func() { r.fail(it.Close()) }()

	// arrive accounts for the steps to a key from start, which is just after the previous one.
	start := bytes.Clone(first)
	counted := 0
	arrive := func(key []byte) { r.noteWalk(it, &counted, gap{first: start, end: key}) }

	for {
		// A key is its own prefix. Next would step over each of its older versions that the memtable still has.
		for it.First(); it.Valid(); it.NextPrefix() {
			arrive(it.Key())
			value, err := it.ValueAndErr()
			r.fail(err)
			if r.err != nil || !f(it.Key(), value) {
				return
			}
			start = append(append(start[:0], it.Key()...), 0)
		}
		if err := it.Error(); err != nil {
			r.fail(err)
			return
		}

		if last {
			arrive(end)
			return
		}

		lower, upper, last = r.stretch(upper, end)
		it.SetBounds(lower, upper)
	}
}

// scanStoredBack is ScanBack for stored keys.
func (r *Reader) scanStoredBack(first, end []byte, f func(key, value []byte) bool) {
	var stretches [][2][]byte
	for upper, last := first, false; !last; {
		var lower []byte
		lower, upper, last = r.stretch(upper, end)
		stretches = append(stretches, [2][]byte{lower, upper})
	}

	it, err := r.from.NewIter(&pebble.IterOptions{LowerBound: first, UpperBound: end})
	if err != nil {
		r.fail(err)
		return
	}
	defer func() { r.fail(it.Close()) }()

	// visit passes the iterator's key to f, and reports whether the scan is to go on.
	previous := bytes.Clone(end)
	var after []byte
	counted := 0
	visit := func() bool {
		after = append(append(after[:0], it.Key()...), 0)
		r.noteWalk(it, &counted, gap{first: after, end: previous, back: true})
		previous = append(previous[:0], it.Key()...)

		value, err := it.ValueAndErr()
		r.fail(err)
		return r.err == nil && f(it.Key(), value)
	}

	for _, stretch := range slices.Backward(stretches) {
		lower, upper := stretch[0], stretch[1]

		// If the stretch ends just after a key, no other can come first.
		if key, ok := bytes.CutSuffix(upper, []byte{0}); ok && bytes.Compare(lower, key) <= 0 {
			it.SetBounds(key, upper)
			if it.First() && !visit() {
				return
			}
			r.fail(it.Error())
			upper = key
		}

		it.SetBounds(lower, upper)
		for it.Last(); it.Valid() && r.err == nil; it.Prev() {
			if !visit() {
				return
			}
		}
		if r.fail(it.Error()); r.err != nil {
			return
		}
	}
	r.noteWalk(it, &counted, gap{first: first, end: previous, back: true})
}

// noteWalk accounts for the steps of an iterator beyond those that are counted, in which it has crossed g. It copies g.
func (r *Reader) noteWalk(it *pebble.Iterator, counted *int, g gap) {
	const call = pebble.InternalIterCall
	stats := it.Stats()
	steps := stats.ForwardStepCount[call] + stats.ReverseStepCount[call] + seekSteps*(stats.ForwardSeekCount[call]+stats.ReverseSeekCount[call])

	if steps-*counted >= minGap && r.walked != nil && bytes.Compare(g.first, g.end) < 0 {
		r.walked(gap{first: bytes.Clone(g.first), end: bytes.Clone(g.end), back: g.back})
	}
	r.steps += steps - *counted
	*counted = steps
}
