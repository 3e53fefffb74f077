package storage

import (
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync"
)

// ErrCompacted is returned for entries that were trimmed from the log.
var ErrCompacted = errors.New("storage: the entry is below the start of the log")

// ErrBeyond is returned for entries after the end of the log.
var ErrBeyond = errors.New("storage: the entry is beyond the end of the log")

// OutOfRangeError reports an offset outside the log.
type OutOfRangeError struct {
	Offset     Offset
	Start, End Offset // the log holds the offsets [Start, End)
}

func (e *OutOfRangeError) Error() string {
	return fmt.Sprintf("storage: offset %d is not in [%d, %d)", e.Offset, e.Start, e.End)
}

// Read is the result of [Log.ReadAt]. The payloads of Frames alias Buf.
type Read struct {
	Buf    []byte
	Frames []FrameView
}

// ReadAt reads whole frames, starting with the one that contains the offset from, and appends
// their bytes to buf. It returns about maxBytes, and at least one frame unless from is
// NextOffset. It stops at the end of a segment. Frames without records are included. The caller
// owns the result.
//
// It returns an *OutOfRangeError if from is outside the log, and a *DamageError if a checksum
// does not match. It is safe for concurrent use.
func (l *Log) ReadAt(from Offset, maxBytes int, buf []byte) (Read, error) {
	v, err := l.view()
	if err != nil {
		return Read{Buf: buf}, err
	}
	if start := v.start.offset; from < start || from > v.pos.NextOffset {
		return Read{Buf: buf}, &OutOfRangeError{Offset: from, Start: start, End: v.pos.NextOffset}
	}
	if from == v.pos.NextOffset {
		return Read{Buf: buf}, nil
	}

	r := readOp{
		view:     v,
		log:      l,
		maxBytes: int64(max(maxBytes, 1)),
		buf:      buf,
		skipTo:   from,
		limit:    v.pos.LastIndex + 1,
	}
	err = r.run(func(p waypoint) bool { return p.offset > from })
	if errors.Is(err, ErrCompacted) { // trimmed meanwhile
		err = &OutOfRangeError{Offset: from, Start: l.StartOffset(), End: v.pos.NextOffset}
	}
	return Read{Buf: r.buf, Frames: r.frames}, err
}

// Entries returns a prefix of the entries in [lo, hi): about maxBytes of frames, at least one
// entry, and none past the end of a segment. It returns ErrCompacted or ErrBeyond if the range
// is outside the log. The caller owns the entries, which share one buffer. It is safe for
// concurrent use.
func (l *Log) Entries(lo, hi Index, maxBytes int) ([]Entry, error) {
	v, err := l.view()
	switch {
	case err != nil:
		return nil, err
	case lo <= v.pos.StartIndex:
		return nil, ErrCompacted
	case hi > v.pos.LastIndex+1:
		return nil, ErrBeyond
	case lo >= hi:
		return nil, nil
	}

	r := readOp{view: v, log: l, maxBytes: int64(max(maxBytes, 1)), from: lo, limit: hi}
	if err := r.run(func(p waypoint) bool { return p.index > lo }); err != nil {
		return nil, err
	}

	entries := make([]Entry, len(r.frames))
	for i := range r.frames {
		f := &r.frames[i]
		entries[i] = Entry{Index: f.Index, Term: f.Term, Kind: f.Kind}
		if len(f.Payload) > 0 {
			entries[i].Data = f.Payload
		}
	}
	return entries, nil
}

// readOp holds the state of one read.
type readOp struct {
	view
	log      *Log
	maxBytes int64
	skipTo   Offset // if from is 0, skip frames that end at or before this offset
	from     Index  // first index to read; 0 to read by offset
	limit    Index  // exclusive upper bound

	buf    []byte
	frames []FrameView
}

// before reports whether f precedes the requested range.
func (r *readOp) before(f *FrameView) bool {
	return f.Index < r.from || (r.from == 0 && f.NextOffset() <= r.skipTo)
}

// run performs the read. after reports whether a frame boundary is past the start of the first
// requested frame.
func (r *readOp) run(after func(waypoint) bool) error {
	k := r.segmentBefore(after)
	kept := len(r.buf)
	for {
		err := r.readSegment(k, after)
		var damage *DamageError
		if errors.As(err, &damage) && r.segments[k].forgetIndex() {
			// The index file may be what is corrupt, so try again without it.
			r.buf = r.buf[:kept]
			r.frames = nil
			continue
		}

		if err != nil || len(r.frames) > 0 || k+1 == len(r.segments) {
			r.log.reportCorruption(err, r.segments[k])
			return err
		}
		k++ // all frames in this segment were skipped
	}
}

// segmentBefore returns the number of the last segment for whose start after is false.
func (r *readOp) segmentBefore(after func(waypoint) bool) int {
	return sort.Search(len(r.segments), func(k int) bool { return after(r.segments[k].first) }) - 1
}

func (r *readOp) readSegment(k int, after func(waypoint) bool) error {
	s := r.segments[k]
	hd, end, err := r.pin(k)
	if err != nil {
		return err
	}
	defer hd.close()

	at, exact := r.log.hints.take(s, r.skipTo, r.from)
	if !exact {
		if at, err = r.locate(&hd, after, end); err != nil {
			return err
		}
	}

	for len(r.frames) == 0 && at.pos < end && at.index < r.limit {
		if at, err = r.readChunk(&hd, at, end); err != nil {
			return err
		}
	}
	if err := r.checkEnd(k, at, end); err != nil {
		return err
	}

	byOffset := r.from == 0
	inLastTwoSegments := k+2 >= len(r.segments)
	if byOffset && inLastTwoSegments {
		r.log.stream.noteLaggingRead(hd.fromFile)
	}
	r.log.hints.add(s, at)
	return nil
}

// locate returns the position of the first requested frame, or of an earlier frame without records.
func (r *readOp) locate(hd *segmentReader, after func(waypoint) bool, end int64) (waypoint, error) {
	s := hd.seg
	at := s.closerPoint(s.lookup(after, end), after)
	if at.index == r.from || (r.from == 0 && at.offset == r.skipTo) {
		return at, nil
	}

	found, err := s.walk(hd, at, end, r.before)
	if err == nil && found != at {
		s.noteWalk(found)
	}
	return found, err
}

// pin returns a reader of segment k, to be closed, and where its frames end.
func (r *readOp) pin(k int) (hd segmentReader, end int64, err error) {
	hd.seg = r.segments[k]
	hd.byIndex = r.from != 0
	if k+1 == len(r.segments) {
		return hd, r.pos.SegBytes, nil
	}

	if err := hd.openFile(); err != nil {
		return segmentReader{}, 0, err
	}
	if end, err = hd.seg.end(hd.handle.file); err != nil {
		hd.close()
		return segmentReader{}, 0, err
	}
	return hd, end, nil
}

// minRead is the minimum read size, which avoids a system call for a header alone.
const minRead = 4 << 10

// readChunk reads at least one frame from at and returns the position after the last.
func (r *readOp) readChunk(hd *segmentReader, at waypoint, end int64) (waypoint, error) {
	base := len(r.buf)
	size := min(max(r.maxBytes, minRead), r.boundary(hd.seg, at, end)-at.pos)
	r.buf = grow(r.buf, size)
	if err := hd.readAt(r.buf[base:], at.pos); err != nil {
		return at, err
	}

	// The first frame is read in full even if it is larger than maxBytes.
	first, payload, err := decodeHeader(r.buf[base:], r.log.group)
	if err != nil {
		return at, hd.seg.corruptionError(at.pos, err)
	}
	if need := int64(frameHeader + payload); need > size {
		if need > end-at.pos {
			return at, hd.seg.corruptionError(at.pos, fmt.Errorf("entry %d is truncated", first.Index))
		}
		r.buf = grow(r.buf, need-size)
		if err := hd.readAt(r.buf[base+int(size):], at.pos+size); err != nil {
			return at, err
		}
	}

	next, err := r.take(hd.seg, r.buf[base:], at, end)
	if len(r.frames) == 0 {
		r.buf = r.buf[:base]
	} else {
		r.buf = r.buf[:base+int(next.pos-at.pos)]
	}
	return next, err
}

// boundary returns a file position at or after the end of the last requested frame.
func (r *readOp) boundary(s *segment, at waypoint, end int64) int64 {
	_, next, ok := s.pointBefore(func(p waypoint) bool { return p.index >= r.limit })
	if ok && next.pos > at.pos && next.pos < end {
		return next.pos
	}
	return end
}

// take verifies the frames in b, which starts at the given frame boundary, and keeps the
// complete ones in the requested range.
func (r *readOp) take(s *segment, b []byte, at waypoint, end int64) (waypoint, error) {
	r.frames = make([]FrameView, 0, countFrames(b, r.maxBytes))
	var taken int64
	for at.index < r.limit && len(b) > 0 {
		if len(b) < frameHeader && at.pos+int64(len(b)) < end {
			break // the rest of it is in the next chunk
		}
		f, size, err := decodeHeader(b, r.log.group)
		if err == nil {
			err = f.follows(at)
		}
		if err != nil {
			return at, s.corruptionError(at.pos, err)
		}

		whole := int64(frameHeader + size)
		if taken > 0 && taken+whole > r.maxBytes {
			break
		}
		if int64(len(b)) < whole {
			if at.pos+whole > end {
				return at, s.corruptionError(at.pos, fmt.Errorf("entry %d is truncated", f.Index))
			}
			break
		}

		if err := f.setPayload(b, size); err != nil {
			return at, s.corruptionError(at.pos, err)
		}
		if !r.before(&f) {
			r.frames = append(r.frames, f)
			taken += whole
		}
		b = b[whole:]
		at = at.advance(&f, size)
	}
	return at, nil
}

// countFrames estimates the number of frames that start in the first maxBytes of b from their
// unverified sizes.
func countFrames(b []byte, maxBytes int64) (n int) {
	b = b[:min(int64(len(b)), maxBytes)]
	for len(b) >= frameHeader {
		n++
		b = b[min(len(b), frameHeader+payloadSize(b)):]
	}
	return max(n, 1)
}

// checkEnd compares the end of a sealed segment with the start of the next.
func (r *readOp) checkEnd(k int, at waypoint, end int64) error {
	if k+1 == len(r.segments) {
		return nil
	}

	next := r.segments[k+1].first
	reachedNext := at.index == next.index && at.offset == next.offset
	if (at.pos == end) != reachedNext {
		return r.segments[k].corruptionError(at.pos, fmt.Errorf("entry %d follows at byte %d of %d, the next segment begins with %d",
			at.index, at.pos, end, next.index))
	}
	return nil
}

// grow extends b by n bytes of unspecified content.
func grow(b []byte, n int64) []byte {
	return slices.Grow(b, int(n))[:len(b)+int(n)]
}

// Frames appends to buf the verified, encoded frames of a prefix of the entries in [lo, hi):
// about maxBytes, at least one frame, and none past the end of a segment. next is the index
// after the last frame. The caller owns the result. Errors are as for Entries, including
// ErrCompacted for entries trimmed during the call. It is safe for concurrent use and does not
// block Append.
func (l *Log) Frames(lo, hi Index, maxBytes int, buf []byte) (_ []byte, next Index, err error) {
	v, err := l.view()
	switch {
	case err != nil:
		return buf, lo, err
	case lo <= v.pos.StartIndex:
		return buf, lo, ErrCompacted
	case hi > v.pos.LastIndex+1:
		return buf, lo, ErrBeyond
	case lo >= hi:
		return buf, lo, nil
	}

	r := readOp{
		view:     v,
		log:      l,
		maxBytes: int64(max(maxBytes, 1)),
		buf:      buf,
		from:     lo,
		limit:    hi,
	}
	if err := r.run(func(p waypoint) bool { return p.index > lo }); err != nil {
		return buf, lo, err
	}
	return r.buf, r.frames[len(r.frames)-1].Index + 1, nil
}

// Term returns the term of entry i, which must be in [StartIndex, LastIndex]. It reads no file
// if the nearest known positions on both sides have the same term. Errors are as for Entries.
// It is safe for concurrent use.
func (l *Log) Term(i Index) (Term, error) {
	v, err := l.view()
	switch {
	case err != nil:
		return 0, err
	case i < v.pos.StartIndex:
		return 0, ErrCompacted
	case i > v.pos.LastIndex:
		return 0, ErrBeyond
	case i == v.pos.StartIndex:
		return v.pos.StartTerm, nil
	case i == v.pos.LastIndex || v.pos.StartTerm == v.pos.LastTerm:
		return v.pos.LastTerm, nil
	}

	// Terms never decrease, so an entry between two positions with the same term has that term.
	k := sort.Search(len(v.segments), func(k int) bool { return v.segments[k].first.index > i }) - 1
	s := v.segments[k]
	termAfter := v.pos.LastTerm
	if k+1 < len(v.segments) {
		termAfter = v.segments[k+1].first.termBefore
	}
	at, next, ok := s.pointBefore(func(p waypoint) bool { return p.index > i })
	if ok {
		termAfter = next.termBefore
	}
	if at.termBefore != 0 && at.termBefore == termAfter {
		return termAfter, nil
	}

	r := readOp{view: v, log: l, maxBytes: 1, from: i, limit: i + 1}
	return r.term(k)
}

// term reads the term of entry r.from from segment k.
func (r *readOp) term(k int) (Term, error) {
	s := r.segments[k]
	t, err := r.termOnce(k)
	var damage *DamageError
	if errors.As(err, &damage) && s.forgetIndex() {
		t, err = r.termOnce(k)
	}
	r.log.reportCorruption(err, s)
	return t, err
}

func (r *readOp) termOnce(k int) (term Term, err error) {
	s := r.segments[k]
	hd, end, err := r.pin(k)
	if err != nil {
		return 0, err
	}
	defer hd.close()

	at := s.lookup(func(p waypoint) bool { return p.index > r.from }, end)
	at, err = s.walk(&hd, at, end, func(f *FrameView) bool {
		term = f.Term
		return f.Index < r.from
	})
	if err == nil && at.index != r.from {
		err = s.corruptionError(at.pos, errEndsEarly)
	}
	return term, err
}

var errEndsEarly = errors.New("the segment ends too early")

// hintCount is the number of sequential readers per log that can avoid a lookup.
const hintCount = 8

// hints caches where recent reads ended, so that a sequential read needs no lookup.
type hints struct {
	mu   sync.Mutex
	last []hint // allocated by the first read; most logs are never read
	next int    // slot to fill next
}

type hint struct {
	seg *segment // nil if the slot is free
	at  waypoint
}

func (h *hints) add(s *segment, at waypoint) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.last == nil {
		h.last = make([]hint, hintCount)
	}
	h.last[h.next] = hint{s, at}
	h.next = (h.next + 1) % hintCount
}

// take returns the cached position of index or, if index is 0, of offset. The reader's next
// hint reuses the slot, so a fast reader does not evict the others.
func (h *hints) take(s *segment, offset Offset, index Index) (waypoint, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for i, hint := range h.last {
		if hint.seg == s && ((index != 0 && hint.at.index == index) || (index == 0 && hint.at.offset == offset)) {
			h.next = i
			return hint.at, true
		}
	}
	return waypoint{}, false
}
