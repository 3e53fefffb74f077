package storage

import (
	"container/list"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/shortage"
)

// handles is an LRU cache of open segment files, shared by all logs of a store. It is safe for
// concurrent use.
//
// A dirty file is synced before it is closed: after the last descriptor is closed, the kernel
// may forget a writeback error and a later sync would falsely succeed. Only writers evict dirty
// files. A reader must not wait for a sync, and closes its own file if no other is clean.
type handles struct {
	fs  FS
	max int // capacity; pinned files may exceed it

	mu struct {
		sync.Mutex
		used list.List // of *handle, most recently used first
	}
}

// handle is an open segment file. Its file stays open while it is pinned.
type handle struct {
	file vfs.File
	seg  *segment

	// Guarded by handles.mu.
	pins int
	elem *list.Element // nil once evicted; the last unpin then closes the file
	sync bool          // set at eviction: sync before closing
}

// needsSync reports whether the file is dirty and its log can still be synced.
func (hd *handle) needsSync() bool { return hd.seg.dirty() && !hd.seg.log.ended.Load() }

func newHandles(fsys FS, max int) *handles {
	h := &handles{fs: fsys, max: max}
	h.mu.used.Init()
	return h
}

// pin returns the open file of the segment for reading, and never syncs; the
// caller must unpin it.
func (h *handles) pin(s *segment) (*handle, error) {
	hd, err := h.pinFor(s, false)
	if err != nil && shortage.OfDescriptors(err) && h.closeIdle() {
		return h.pinFor(s, false)
	}
	return hd, err
}

// pinWriter returns the open file of the segment for writing or for a sync, and
// may sync other files or wait for a descriptor; the caller must unpin it.
func (h *handles) pinWriter(s *segment) (*handle, error) {
	return shortage.Get(s.log.logs.retrier, func() (*handle, error) { return h.pinFor(s, true) })
}

func (h *handles) pinFor(s *segment, maySync bool) (*handle, error) {
	if hd, err := h.pinCached(s); hd != nil || err != nil {
		return hd, err
	}

	file, err := s.open(h.fs)
	if err != nil {
		if _, retired := h.pinCached(s); retired != nil {
			err = retired // removed concurrently
		}
		return nil, err
	}

	h.mu.Lock()
	if s.handle != nil || s.retired { // lost a race with another pin or a removal
		h.mu.Unlock()
		file.Close()
		return h.pinFor(s, maySync)
	}

	hd := &handle{file: file, seg: s, pins: 1}
	hd.elem = h.mu.used.PushFront(hd)
	s.handle = hd
	victims := h.evictLocked(maySync)
	h.mu.Unlock()

	closeAll(victims)
	return hd, nil
}

// pinCached pins and returns the segment's file if it is open, and otherwise returns nil.
func (h *handles) pinCached(s *segment) (*handle, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s.retired {
		return nil, ErrClosed
	}

	hd := s.handle
	if hd != nil {
		hd.pins++
		h.mu.used.MoveToFront(hd.elem)
	}
	return hd, nil
}

// unpin releases a file. It never syncs, so excess dirty files stay open until a writer next
// opens a file.
func (h *handles) unpin(hd *handle) {
	h.mu.Lock()
	hd.pins--
	var victims []*handle
	if hd.elem == nil {
		if hd.pins == 0 {
			victims = append(victims, hd)
		}
	} else {
		victims = h.evictLocked(false)
		evictable := hd.elem != nil && hd.pins == 0
		if h.mu.used.Len() > h.max && evictable && !hd.needsSync() {
			h.removeLocked(hd)
			victims = append(victims, hd)
		}
	}
	h.mu.Unlock()

	closeAll(victims)
}

// searchDepth bounds the search for a file that can be closed without a sync.
const searchDepth = 32

// evictLocked removes files until the cache is within its capacity. It prefers the least
// recently used clean files, and takes dirty ones only if maySync is true.
func (h *handles) evictLocked(maySync bool) []*handle {
	var victims []*handle
	for h.mu.used.Len() > h.max {
		victim := h.victimLocked(maySync)
		if victim == nil {
			break
		}
		victim.sync = victim.needsSync()
		h.removeLocked(victim)
		victims = append(victims, victim)
	}
	return victims
}

func (h *handles) victimLocked(maySync bool) *handle {
	var dirty *handle
	e := h.mu.used.Back()
	for depth := 0; e != nil && depth < searchDepth; {
		hd := e.Value.(*handle)
		e = e.Prev()
		switch {
		case hd.pins > 0:
			continue
		case !hd.needsSync():
			return hd
		case dirty == nil:
			dirty = hd
		}

		depth++
		if !maySync { // shorten the next reader's search for a clean file
			h.mu.used.MoveToFront(hd.elem)
		}
	}

	if maySync {
		return dirty
	}
	return nil
}

func (h *handles) removeLocked(hd *handle) {
	h.mu.used.Remove(hd.elem)
	hd.elem = nil
	hd.seg.handle = nil
}

func closeAll(victims []*handle) {
	for _, hd := range victims {
		if hd.sync {
			_ = hd.seg.syncFile(hd.file) // a failure is recorded in the log
		}
		hd.file.Close()
	}
}

// invalidate closes the segment's file once it is unpinned, so that the next pin reopens it by name.
func (h *handles) invalidate(s *segment) {
	h.mu.Lock()
	var victims []*handle
	if hd := s.handle; hd != nil {
		h.removeLocked(hd)
		if hd.pins == 0 {
			victims = append(victims, hd)
		}
	}
	h.mu.Unlock()

	closeAll(victims)
}

// isRetired reports whether the segment was trimmed or its log closed.
func (s *segment) isRetired() bool {
	h := s.log.logs.files
	h.mu.Lock()
	defer h.mu.Unlock()
	return s.retired
}

// retire closes the segment's file once it is unpinned, and rejects later pins.
func (h *handles) retire(s *segment) {
	h.mu.Lock()
	s.retired = true
	var victims []*handle
	if hd := s.handle; hd != nil {
		h.removeLocked(hd)
		if hd.pins == 0 {
			victims = append(victims, hd)
		}
	}
	h.mu.Unlock()

	closeAll(victims)
}

// defaultOpenFiles returns the size of the handle cache for a process that may
// have limit files open. Three quarters are left to the host program, to
// connections and to the metadata database.
func defaultOpenFiles(limit uint64) int { return int(min(max(limit/4, 8), 16384)) }

// assumedFileLimit stands in for RLIMIT_NOFILE where that is not available.
const assumedFileLimit = 4096
