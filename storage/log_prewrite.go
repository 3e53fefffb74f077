package storage

import (
	"fmt"
	"math/bits"
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/disk/directio"
)

// A large entry can be written once instead of twice. Before it is committed, Prewrite puts
// the pages that hold nothing but its data where they will be in the active segment, and the
// journal stores a reference to them:
//
//	         page          page          page          page
//	   +-------------+-------------+-------------+-------------+
//	   |  | header | : data        :             :  | header | :   the segment after Append
//	   +-------------+-------------+-------------+-------------+
//	               |<->|<----------------------->|<>|
//	            journal        Prewrite          journal
//
// A frame's position depends only on the sizes of the entries before it, so no verdict or
// offset has to be known. Append later writes the pages around the prewritten ones, and with
// them the header. Until then the frame is invalid, so no reader of the files can take an
// uncommitted entry for a record. recovery.go has the rules for crashes.

// prewriteThreshold returns how many bytes of large entries are worth a sync of their own. That
// sync also commits the segment's new size, and costs about as much as writing 100 KiB.
func prewriteThreshold(journalSize int64) int64 {
	return min(128<<10, max(journalSize/64, 2*pageSize))
}

// span is a range of bytes in a segment.
type span struct{ from, to int64 }

// wholePages returns the pages that lie within size bytes at pos. The span is empty or inverted
// if there are none.
func wholePages(pos, size int64) span { return span{pageAlign(pos), (pos + size) &^ (pageSize - 1)} }

// plannedFrame is the place that Prewrite expects an unapplied entry to get.
type plannedFrame struct {
	index      Index
	term       Term
	span            // of the frame
	prewritten bool // the whole pages of its payload are in the file
}

func (p *plannedFrame) pages() span { return wholePages(p.from+frameHeader, p.to-p.from-frameHeader) }

// prewrites tracks the bytes of a log's active segment that were written before their Append.
type prewrites struct {
	named *segment // guarded by Log.syncing: the last segment whose name Prewrite made durable

	mu struct {
		sync.Mutex
		// plan has consecutive entries, up to the last that may have pages in the file. It grows
		// and is dropped only under Log.syncing.
		plan []plannedFrame
		// applied has the prewritten pages of appended entries, in order, until the frames
		// around them are written.
		applied []span
	}
}

// WorthPrewriting reports whether frames have enough large entries for [Log.Prewrite] to save
// more than its sync costs. It does not block and is safe for concurrent use.
func (l *Log) WorthPrewriting(frames ...Frame) bool {
	var size int64
	for i := range frames {
		for k := range frames[i].Entries {
			if e := &frames[i].Entries[k]; l.isLarge(e) {
				size += int64(len(e.Data))
			}
		}
	}
	return size >= l.logs.prewriteAt
}

// isLarge reports whether to prewrite e, which takes two more writes than the journal would.
func (l *Log) isLarge(e *Entry) bool {
	return int64(len(e.Data)) >= max(l.logs.prewriteAt/4, 2*pageSize)
}

// Prewrite writes the large entries in frames to their future places in the log and syncs them.
// It changes frames so that the journal stores only references to those bytes, and Append does
// not write them again. Readers see the entries only after Append. Releases up to 0.2.0 cannot
// open a journal with references.
//
// frames are the replica's next append frames, which the caller must then write to the journal
// before it appends any of their entries or reopens the log. before holds the entries that
// precede theirs, from Position().LastIndex+1 or earlier. None of all these entries may get
// VerdictBoundary. They need not be committed, and later frames may replace them.
//
// Prewrite leaves entries to the journal if they do not fit in the active segment or on the
// disk, or if prewritten entries that they replace may still be needed. An I/O error fails the
// log and leaves frames unchanged, so they can always be written to the journal. Only one
// Prewrite may run at a time, concurrently with any other method.
func (l *Log) Prewrite(before []Entry, frames []Frame) error {
	entries := slices.Clone(before)
	for i := range frames {
		entries = append(entries, frames[i].Entries...)
	}

	refs, err := l.prewrite(entries, len(before))
	if err != nil {
		return l.fail(fmt.Errorf("storage: prewrite to %s: %w", l.dir, err))
	}

	refs = refs[len(before):]
	for i := range frames {
		n := len(frames[i].Entries)
		frames[i].refs = refs[:n:n]
		refs = refs[n:]
	}
	return nil
}

// prewrite durably writes the large ones of entries[first:]. It returns a reference or nil for
// each of entries.
func (l *Log) prewrite(entries []Entry, first int) ([]*reference, error) {
	refs := make([]*reference, len(entries))
	l.syncing.Lock()
	defer l.syncing.Unlock()

	s, err := l.namedSegmentLocked()
	if s == nil || err != nil {
		return refs, err
	}
	hd, err := l.logs.files.pinWriter(s)
	if err != nil {
		return nil, err
	}
	defer l.logs.files.unpin(hd)

	wrote, err := l.writePages(hd, entries, first, refs)
	if !wrote || err != nil {
		return refs, err
	}
	return refs, s.forceSync(hd.file)
}

// namedSegmentLocked returns the active segment, if any, once its file and that file's name are
// durable. The caller holds syncing.
func (l *Log) namedSegmentLocked() (*segment, error) {
	v, err := l.view()
	if err != nil || len(v.segments) == 0 {
		return nil, err
	}

	s := v.segments[len(v.segments)-1]
	if l.prewrites.named != s {
		if err := l.syncLocked(); err != nil {
			return nil, err
		}
		l.prewrites.named = s
	}
	return s, nil
}

// writePages writes the whole pages of the large ones of entries[first:], sets their refs, and
// reports whether there were any.
func (l *Log) writePages(hd *handle, entries []Entry, first int, refs []*reference) (wrote bool, _ error) {
	l.flushing.Lock()
	defer l.flushing.Unlock()

	pos := l.Position()
	s := hd.seg
	if err := l.failed(); err != nil || pos.SegIndex != s.first.index {
		return false, err
	}

	plan := planFrames(&pos, entries, l.logs.segmentSize)
	if len(plan) == 0 {
		return false, nil
	}

	for i := first; i < len(entries); i++ {
		e := &entries[i]
		k := int(e.Index - plan[0].index)
		planned := k >= 0 && k < len(plan)
		if !planned || !l.isLarge(e) || !l.prewrites.extend(plan[:k+1]) {
			continue
		}

		at := plan[k].from + frameHeader
		pages := plan[k].pages()
		switch err := l.writeAlignedLocked(hd, e.Data[pages.from-at:pages.to-at], pages.from); {
		case isNoSpace(err):
			return wrote, nil // the journal can wait for space, or use the reserve
		case err != nil:
			return false, err
		}

		l.prewrites.markLast()
		refs[i] = newReference(s, at, e.Data)
		wrote = true
	}
	return wrote, nil
}

// planFrames returns the places of the entries that follow pos, as long as they are consecutive
// and fit in the active segment.
func planFrames(pos *LogPosition, entries []Entry, segmentSize int64) (plan []plannedFrame) {
	next := pos.LastIndex + 1
	at := pos.SegBytes
	for i := range entries {
		e := &entries[i]
		if len(plan) == 0 && e.Index < next {
			continue
		}
		end := at + int64(frameHeader+len(e.Data))
		if e.Index != next || end > segmentSize {
			break
		}

		plan = append(plan, plannedFrame{index: e.Index, term: e.Term, span: span{at, end}})
		next++
		at = end
	}
	return plan
}

// writeAlignedLocked writes whole pages from memory that direct I/O accepts. The caller holds
// flushing.
func (l *Log) writeAlignedLocked(hd *handle, p []byte, pos int64) error {
	class := min(bits.Len(uint(len(p)/pageSize-1)), blockClasses-1)
	free := &l.buffer.pool.free[class]
	mem, ok := free.Get().(*[]byte)
	if !ok {
		mem = new(directio.Alloc(pageSize << class))
	}
	defer free.Put(mem)

	for len(p) > 0 {
		n := copy(*mem, p)
		if err := l.writeDirectLocked(hd.seg, unreserved(hd.file), (*mem)[:n], pos); err != nil {
			return err
		}
		p = p[n:]
		pos += int64(n)
	}
	return nil
}

// extend adds the end of plan to the current plan. It reports false unless plan continues the
// current one, whose pages the journal may refer to and which must not be overwritten.
func (w *prewrites) extend(plan []plannedFrame) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	if n := len(w.mu.plan); n > 0 && w.mu.plan[n-1].index >= plan[0].index {
		last := &w.mu.plan[n-1]
		k := int(last.index - plan[0].index)
		if k+1 >= len(plan) || plan[k].term != last.term {
			return false
		}
		plan = plan[k+1:]
	}

	w.mu.plan = append(w.mu.plan, plan...)
	return true
}

// markLast records that the last planned frame was prewritten.
func (w *prewrites) markLast() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if n := len(w.mu.plan); n > 0 {
		w.mu.plan[n-1].prewritten = true
	}
}

// take removes and returns the planned frame of an entry that is being appended. If the plan has
// another entry at that index, it returns that one and keeps it.
func (w *prewrites) take(f *FrameView) (p plannedFrame, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for len(w.mu.plan) > 0 && w.mu.plan[0].index < f.Index { // planned during their own Append
		w.mu.plan = w.mu.plan[1:]
	}
	if len(w.mu.plan) == 0 || w.mu.plan[0].index != f.Index {
		return p, false
	}

	p = w.mu.plan[0]
	if p.term == f.Term {
		w.mu.plan = w.mu.plan[1:]
		if p.prewritten {
			w.mu.applied = append(w.mu.applied, p.pages())
		}
	}
	return p, true
}

// distrust makes Append write all planned frames in full.
func (w *prewrites) distrust() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := range w.mu.plan {
		w.mu.plan[i].prewritten = false
	}
}

// nextGap returns the first part of s that is not prewritten, which may be empty, and the part of
// s that remains after the prewritten pages which follow. Calls must cover the segment in order.
func (w *prewrites) nextGap(s span) (gap, rest span) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.mu.applied) == 0 || w.mu.applied[0].from >= s.to {
		return s, span{s.to, s.to}
	}

	pages := w.mu.applied[0]
	if pages.to <= s.to {
		w.mu.applied = w.mu.applied[1:]
	}
	return span{s.from, max(s.from, pages.from)}, span{min(max(pages.to, s.from), s.to), s.to}
}

// followPlan compares the next frame with the one that Prewrite expected, if any. rolls reports
// that the frame starts a new segment.
func (w *writer) followPlan(f *FrameView, rolls bool) error {
	p, ok := w.log.prewrites.take(f)
	at := w.pos.SegBytes
	switch {
	case !ok:
		return nil
	case p.term != f.Term:
		// The journal has synced the entry that replaced p, so nothing refers to the plan.
		return w.log.dropPlan(w.active(), at)
	case rolls || p.span != span{at, at + int64(frameHeader+len(f.Payload))}:
		return fmt.Errorf("entry %d does not get the place that Prewrite gave it", f.Index)
	}
	return nil
}

// dropPlan durably removes the pages of replaced entries, which lie beyond size in s. The caller
// holds writing.
func (l *Log) dropPlan(s *segment, size int64) error {
	l.syncing.Lock()
	defer l.syncing.Unlock()
	if err := l.logs.retrier.Do(l.verifyMarker); err != nil {
		return err
	}

	l.prewrites.mu.Lock()
	l.prewrites.mu.plan = nil
	l.prewrites.mu.Unlock()
	if err := l.logs.retrying().Truncate(s.path, size); err != nil {
		return err
	}
	return l.syncSizeLocked(s)
}

// syncSizeLocked makes a truncation of s durable. The caller holds syncing.
func (l *Log) syncSizeLocked(s *segment) error {
	hd, err := l.logs.files.pinWriter(s)
	if err != nil {
		return err
	}
	defer l.logs.files.unpin(hd)
	return s.forceSync(hd.file)
}
