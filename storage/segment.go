package storage

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// waypoint is a frame boundary in a segment.
type waypoint struct {
	index      Index // of the frame
	offset     Offset
	pos        int64
	termBefore Term // term of the previous entry; 0 if unknown
}

// waypointDistance is the spacing of sparse index entries in bytes, which bounds the scan of a
// lookup unless frames are larger. A 64 MiB segment has 1,024 such entries of 32 bytes.
const waypointDistance = 64 << 10

// segment is one file of a log.
type segment struct {
	log      *Log
	path     string
	first    waypoint // its start
	writable bool     // it is or was the active segment in this process
	found    int64    // size when the log was opened; -1 if it was already sealed

	size    atomic.Int64 // set once sealed; -1 if not known yet
	written atomic.Int64 // end of the bytes written to the file
	synced  atomic.Int64
	syncing sync.Mutex // held until a sync's failure is recorded

	handle  *handle // guarded by handles.mu
	retired bool    // guarded by handles.mu

	mu struct {
		sync.Mutex
		points  []waypoint // the sparse index, sorted; the first is the segment's start
		unsaved []waypoint // not in the index file yet
		loaded  bool       // the index file was read, or there is none
		hinted  bool       // some points are from the index file
		walked  []waypoint // where the latest walks of readers ended, oldest first
	}
}

func newSegment(l *Log, first waypoint, writable bool) *segment {
	s := &segment{
		log:      l,
		path:     l.logs.fs.PathJoin(l.dir, segmentName(first.index, first.offset)),
		first:    first,
		writable: writable,
	}
	s.size.Store(-1)
	s.mu.points = []waypoint{first}
	return s
}

// open opens the file. It creates it only for the first write to a new segment.
func (s *segment) open(fsys FS) (vfs.File, error) {
	if err := s.log.verifyMarker(); err != nil {
		return nil, err
	}
	if !s.writable {
		return s.opened(fsys.Open(s.path))
	}

	// OpenReadWrite would recreate a lost file as an empty one.
	if s.written.Load() > 0 {
		if _, err := fsys.Stat(s.path); err != nil {
			return s.opened(nil, err)
		}
	}
	return s.opened(fsys.OpenReadWrite(s.path, vfs.WriteCategoryUnspecified))
}

func (s *segment) opened(f vfs.File, err error) (vfs.File, error) {
	if isMissing(err) {
		return nil, &DamageError{Path: s.path, Reason: "is missing", Err: err}
	}
	return f, err
}

func (s *segment) dirty() bool { return s.written.Load() > s.synced.Load() }

// syncFile makes all earlier writes durable. A failure is final.
func (s *segment) syncFile(f vfs.File) error {
	s.syncing.Lock()
	defer s.syncing.Unlock()
	if err := s.log.failed(); err != nil {
		return err
	}

	upTo := s.written.Load()
	if upTo == s.synced.Load() {
		return nil
	}
	if err := s.syncLocked(f); err != nil {
		return err
	}
	s.synced.Store(upTo)
	return nil
}

// forceSync is like syncFile, for changes that written does not count.
func (s *segment) forceSync(f vfs.File) error {
	s.syncing.Lock()
	defer s.syncing.Unlock()
	if err := s.log.failed(); err != nil {
		return err
	}
	return s.syncLocked(f)
}

func (s *segment) syncLocked(f vfs.File) error {
	if err := f.SyncData(); err != nil {
		return s.log.fail(fmt.Errorf("storage: sync %s: %w", s.path, err))
	}
	return nil
}

// end returns where the frames of a sealed segment end.
func (s *segment) end(f vfs.File) (int64, error) {
	if size := s.size.Load(); size >= 0 {
		return size, nil
	}
	info, err := f.Stat()
	if err != nil {
		return 0, &DamageError{Path: s.path, Reason: "its size cannot be read", Err: err}
	}
	s.size.Store(info.Size())
	return info.Size(), nil
}

// corruptionError returns a *DamageError for position pos of the segment.
func (s *segment) corruptionError(pos int64, err error) error {
	return &DamageError{Path: s.path, Offset: pos, Reason: err.Error()}
}

// readAt fills b with the bytes at pos. A short read is corruption.
func (s *segment) readAt(f io.ReaderAt, b []byte, pos int64) error {
	n, err := f.ReadAt(b, pos)
	switch {
	case n == len(b):
		return nil
	case err == nil || errors.Is(err, io.EOF):
		return s.corruptionError(pos+int64(n), fmt.Errorf("the file is %d bytes too short", len(b)-n))
	default:
		return &DamageError{Path: s.path, Offset: pos, Reason: "cannot be read", Err: err}
	}
}

// walkChunk is the most that a walk reads at a time. It begins with less, because many walks are short.
const walkChunk = 32 << 10

// walk visits the frame headers from p to end until visit returns false, and returns the
// position at which it stopped. A frame's Payload is unverified, and may end after r.peek bytes.
func (s *segment) walk(r *segmentReader, p waypoint, end int64, visit func(*FrameView) bool) (waypoint, error) {
	chunk := s.log.logs.getBuffer(walkChunk)
	defer s.log.logs.putBuffer(chunk)

	var b []byte // the rest of the chunk, starting at p.pos
	last := p.pos
	var frame FrameView // escapes to visit, so all headers share one
	readSize := int64(minRead)
	if r.peek > 0 {
		readSize = int64(frameHeader + r.peek) // most walks of a search end at their first frame
	}

	for p.pos < end {
		if int64(len(b)) < min(int64(frameHeader+r.peek), end-p.pos) {
			b = (*chunk)[:min(readSize, end-p.pos)]
			readSize = min(8*readSize, walkChunk)
			if err := r.readAt(b, p.pos); err != nil {
				return p, err
			}
		}

		header, size, err := decodeHeader(b, s.log.group)
		frame = header
		if err == nil {
			err = frame.follows(p)
		}
		if err == nil && int64(frameHeader+size) > end-p.pos {
			err = fmt.Errorf("entry %d is truncated", frame.Index)
		}
		if err != nil {
			return p, s.corruptionError(p.pos, err)
		}

		if p.pos-last >= waypointDistance {
			s.addPoint(p)
			last = p.pos
		}

		inChunk := min(len(b), frameHeader+size)
		frame.Payload = b[frameHeader:inChunk]
		r.visiting = p
		if !visit(&frame) {
			return p, nil
		}
		b = b[inChunk:]
		p = p.advance(&frame, size)
	}
	return p, nil
}

// advance returns the frame boundary after the frame f at p.
func (p waypoint) advance(f *FrameView, size int) waypoint {
	return waypoint{
		index:      f.Index + 1,
		offset:     f.NextOffset(),
		pos:        p.pos + int64(frameHeader+size),
		termBefore: f.Term,
	}
}

// pointBefore returns the last sparse index entry for which after is false, and the next one, if
// any. after must be monotonic and false for the segment's start.
func (s *segment) pointBefore(after func(waypoint) bool) (at, next waypoint, hasNext bool) {
	s.mu.Lock()
	points := s.mu.points
	s.mu.Unlock()
	i := sort.Search(len(points), func(i int) bool { return after(points[i]) })
	if i < len(points) {
		return points[max(i-1, 0)], points[i], true
	}
	return points[i-1], waypoint{}, false
}

// maxWalked bounds the ends of walks that a segment remembers, to 2 KiB.
const maxWalked = 64

// noteWalk remembers where a walk ended. A reader that uses a hint moves it on, so each further reader at the
// same place would otherwise repeat the walk from the sparse index.
func (s *segment) noteWalk(p waypoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Contains(s.mu.walked, p) {
		return // or concurrent readers would displace all others with one position
	}

	if len(s.mu.walked) == maxWalked {
		s.mu.walked = slices.Delete(s.mu.walked, 0, 1)
	}
	s.mu.walked = append(s.mu.walked, p)
}

// closerPoint returns the last position for which after is false, among at and the ends of recent walks.
func (s *segment) closerPoint(at waypoint, after func(waypoint) bool) waypoint {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range slices.Backward(s.mu.walked) {
		if p.pos > at.pos && !after(p) {
			at = p
		}
	}
	return at
}

// addPoint inserts a sparse index entry. It never overwrites elements, because readers may hold
// the old slice.
func (s *segment) addPoint(p waypoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	points := s.mu.points
	i := sort.Search(len(points), func(i int) bool { return points[i].index >= p.index })
	switch {
	case i == len(points):
		s.mu.points = append(points, p)
	case points[i].index != p.index:
		s.mu.points = slices.Insert(slices.Clone(points), i, p)
	}
}

// addWritten is like addPoint, but also queues p for the index file.
func (s *segment) addWritten(p waypoint) {
	s.addPoint(p)
	s.mu.Lock()
	s.mu.unsaved = append(s.mu.unsaved, p)
	s.mu.Unlock()
}

// maxIndexFile bounds what is read of an index file: enough for the sparse index of a segment of
// 1 GiB, written a few times over.
const maxIndexFile = 8 << 20

func (s *segment) indexPath() string { return s.path[:len(s.path)-len(segmentSuffix)] + indexSuffix }

// saveIndex appends the new sparse index entries to the index file. It ignores errors, which
// only slow down lookups. It checks the topic's INCARNATION file first because it opens the file
// by name.
func (s *segment) saveIndex() {
	s.mu.Lock()
	points := s.mu.unsaved
	s.mu.unsaved = nil
	s.mu.Unlock()
	if len(points) == 0 || s.log.verifyMarker() != nil {
		return
	}

	var b []byte
	for _, p := range points {
		b = appendWaypoint(b, s.log.group, p)
	}

	f, err := s.log.logs.fs.OpenReadWrite(s.indexPath(), vfs.WriteCategoryUnspecified)
	if err != nil {
		return
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil {
		// Rounding down overwrites a partial record at the end of the file.
		_, _ = f.WriteAt(b, info.Size()/waypointSize*waypointSize)
	}
}

// lookup returns the last sparse index entry for which after is false. end is where the
// segment's frames end now.
func (s *segment) lookup(after func(waypoint) bool, end int64) waypoint {
	if s.found < 0 {
		s.loadIndex(end)
	} else {
		s.loadIndex(s.found)
	}
	at, _, _ := s.pointBefore(after)
	return at
}

// loadIndex reads the sparse index entries that an earlier process left below end, once.
func (s *segment) loadIndex(end int64) {
	s.mu.Lock()
	loaded := s.mu.loaded
	s.mu.loaded = true
	s.mu.Unlock()
	if loaded {
		return
	}

	b, err := readSmall(s.log.logs.fs, s.indexPath(), maxIndexFile)
	if err != nil {
		return
	}
	points := slices.DeleteFunc(decodeWaypoints(b, s.log.group), func(p waypoint) bool {
		return p.pos >= end || p.pos <= 0
	})

	s.mu.Lock()
	defer s.mu.Unlock()
	all := slices.Concat(s.mu.points, points)
	slices.SortStableFunc(all, func(a, b waypoint) int { return cmp.Compare(a.index, b.index) })
	all = slices.CompactFunc(all, func(a, b waypoint) bool { return a.index == b.index })
	for i := 1; i < len(all); i++ {
		if all[i].pos <= all[i-1].pos || all[i].offset < all[i-1].offset {
			return // inconsistent index; scan the segment instead
		}
	}

	s.mu.points = all
	s.mu.hinted = len(points) > 0
}

// forgetIndex drops the sparse index entries if any came from the index file, which may be the
// cause of a failed read. It reports whether the read should be retried.
func (s *segment) forgetIndex() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	hinted := s.mu.hinted
	if hinted {
		s.mu.points = []waypoint{s.first}
		s.mu.walked = nil
		s.mu.hinted = false
	}
	return hinted
}

// segmentReader reads a segment from its log's buffer and from its file, which it
// opens on first use. The caller must close it.
type segmentReader struct {
	seg      *segment
	handle   *handle
	fromFile int64 // bytes read from the file
	peek     int   // bytes of each payload that a walk must read
	byIndex  bool  // the read is for raft or a state machine, not a consumer
	uncached bool  // read written bytes from the file even if they are in memory

	visiting waypoint // of the frame that a walk visits
}

func (r *segmentReader) openFile() (err error) {
	if r.handle != nil {
		return nil
	}
	l := r.seg.log
	r.handle, err = l.logs.files.pin(r.seg)
	if errors.Is(err, ErrClosed) && !errors.Is(err, ErrLogClosed) && !l.abandoned.Load() {
		return ErrCompacted // trimmed since the view was taken, and its file is gone
	}
	return err
}

// readAt fills b with the bytes at pos.
func (r *segmentReader) readAt(b []byte, pos int64) error {
	s := r.seg
	n, err := s.log.buffer.read(s, b, pos)
	if r.uncached {
		n = int(min(max(int64(n), s.written.Load()-pos), int64(len(b))))
	} else {
		s.log.noteRead(r.byIndex)
	}
	if err != nil || n == 0 {
		return err
	}

	if err := r.openFile(); err != nil {
		return err
	}
	r.fromFile += int64(n)
	return s.readAt(r.handle.file, b[:n], pos)
}

// currentSize returns the size of the file that has the segment's name now, which
// may differ from a cached size or an open handle.
func (r *segmentReader) currentSize() (int64, error) {
	if err := r.openFile(); err != nil {
		return 0, err
	}
	size, err := r.seg.fileSize()
	switch {
	case err != nil:
		return 0, &DamageError{Path: r.seg.path, Reason: "its size cannot be read", Err: err}
	case size < 0 && r.seg.isRetired():
		return 0, ErrCompacted
	case size < 0:
		return 0, &DamageError{Path: r.seg.path, Reason: "is missing"}
	}
	return size, nil
}

func (r *segmentReader) close() {
	if r.handle != nil {
		r.seg.log.logs.files.unpin(r.handle)
	}
}
