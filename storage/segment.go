package storage

import (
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

// waypointDistance is the spacing of waypoints in bytes, which bounds the scan of a lookup
// unless frames are larger. A 64 MiB segment has 1,024 waypoints of 32 bytes.
const waypointDistance = 64 << 10

// segment is one file of a log.
type segment struct {
	log      *Log
	name     string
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
		points  []waypoint // sorted, the first is the start
		unsaved []waypoint // not in the index file yet
		loaded  bool       // the index file was read, or there is none
		hinted  bool       // some points are from the index file
	}
}

func newSegment(l *Log, first waypoint, writable bool) *segment {
	name := segmentName(first.index, first.offset)
	s := &segment{log: l, name: name, path: l.logs.fs.PathJoin(l.dir, name), first: first, writable: writable}
	s.size.Store(-1)
	s.mu.points = []waypoint{first}
	return s
}

// open opens the file. It creates it only for the first write to a new segment.
func (s *segment) open(fsys FS) (vfs.File, error) {
	if err := s.log.own(); err != nil {
		return nil, err
	}
	if !s.writable {
		return s.opened(fsys.Open(s.path))
	}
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

// syncFile makes durable what was written before the call. A failure is final.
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
	if err := f.SyncData(); err != nil {
		return s.log.fail(fmt.Errorf("storage: sync %s: %w", s.path, err))
	}
	s.synced.Store(upTo)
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

// damage returns a *DamageError for position pos of the segment.
func (s *segment) damage(pos int64, err error) error {
	return &DamageError{Path: s.path, Offset: pos, Reason: err.Error()}
}

// readAt fills b with the bytes at pos. A short read is corruption.
func (s *segment) readAt(f io.ReaderAt, b []byte, pos int64) error {
	n, err := f.ReadAt(b, pos)
	switch {
	case n == len(b):
		return nil
	case err == nil || errors.Is(err, io.EOF):
		return s.damage(pos+int64(n), fmt.Errorf("the file is %d bytes too short", len(b)-n))
	default:
		return &DamageError{Path: s.path, Offset: pos, Reason: "cannot be read", Err: err}
	}
}

// walkChunk is how much a walk reads at a time.
const walkChunk = 32 << 10

// walk visits the frame headers from p to end until visit returns false, and returns the
// position at which it stopped.
func (s *segment) walk(r *segmentReader, p waypoint, end int64, visit func(*FrameView) bool) (waypoint, error) {
	chunk := s.log.logs.borrow(walkChunk)
	defer s.log.logs.giveBack(chunk)
	var b []byte // what is left of the chunk: the bytes at p.pos
	last := p.pos
	for p.pos < end {
		if len(b) < frameHeader {
			b = (*chunk)[:min(walkChunk, end-p.pos)]
			if err := r.readAt(b, p.pos); err != nil {
				return p, err
			}
		}
		frame, size, err := decodeHeader(b, s.log.group)
		if err == nil {
			err = frame.follows(p)
		}
		if err == nil && int64(frameHeader+size) > end-p.pos {
			err = fmt.Errorf("entry %d is truncated", frame.Index)
		}
		if err != nil {
			return p, s.damage(p.pos, err)
		}
		if p.pos-last >= waypointDistance {
			s.addPoint(p)
			last = p.pos
		}
		if !visit(&frame) {
			return p, nil
		}
		b = b[min(len(b), frameHeader+size):]
		p = p.behind(&frame, size)
	}
	return p, nil
}

// behind returns the waypoint after the frame f at p.
func (p waypoint) behind(f *FrameView, size int) waypoint {
	return waypoint{
		index:      f.Index + 1,
		offset:     f.NextOffset(),
		pos:        p.pos + int64(frameHeader+size),
		termBefore: f.Term,
	}
}

// pointBefore returns the last waypoint for which after is false, and the next one, if any.
// after must be monotonic and false for the segment's start.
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

// addPoint inserts a waypoint. It never overwrites elements, because readers may hold the old
// slice.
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
