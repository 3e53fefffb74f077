package storage

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
)

// Freeing a file's blocks delays the syncs of other files: by as much as 30 ms for a segment, if the
// disk is mounted with discard. A large file is therefore unlinked at once and then truncated in
// steps, through a descriptor that is kept open. If the process ends, the kernel frees the rest.
const (
	reclaimStep  = 4 << 20
	reclaimPause = 8 * time.Millisecond // after a step, on top of the time that it took
)

// reclaimFS is the operating system's file system, with paced deletions. It is safe for concurrent use.
type reclaimFS struct {
	FS
	root     string
	maxFiles int   // limit on queued files; further ones are freed at once
	margin   int64 // see mayPace
	closing  chan struct{}
	running  sync.WaitGroup

	mu struct {
		sync.Mutex
		files []unlinked // oldest first; a goroutine runs while there are any
		bytes int64      // disk space that the files still occupy
	}
}

// unlinked is a deleted file that has no other open descriptor.
type unlinked struct {
	*os.File
	size int64
}

// newReclaimFS paces the deletions of cfg.FS if that is DiskFS, and otherwise passes them on.
func newReclaimFS(cfg Config) *reclaimFS {
	r := &reclaimFS{FS: cfg.FS, root: cfg.Dir, margin: 2 * cfg.Reserve, closing: make(chan struct{})}
	if _, ok := cfg.FS.(diskFS); ok {
		r.maxFiles = cfg.MaxOpenFiles / 4
	}
	return r
}

// mayPace reports whether the disk has enough free space to delay freeing the waiting bytes. This
// also bounds the backlog when files are written faster than they are freed.
func mayPace(free, waiting, margin int64) bool { return free > waiting+margin }

func (r *reclaimFS) Remove(name string) error {
	if r.maxFiles == 0 {
		return r.FS.Remove(name)
	}

	// Open the file first, so that removing its name does not free its blocks.
	f := openLarge(name, reclaimStep)
	err := r.FS.Remove(name)
	if f == nil {
		return err
	}

	if size, ok := soleUser(f); !ok || !r.enqueue(unlinked{f, size}) {
		_ = f.Close() // nothing was written
	}
	return err
}

func (r *reclaimFS) RemoveAll(name string) error {
	if r.maxFiles > 0 {
		// RemoveAll reports what this fails to remove.
		_ = filepath.WalkDir(name, func(path string, e fs.DirEntry, err error) error {
			if err == nil && e.Type().IsRegular() {
				_ = r.Remove(path)
			}
			return nil
		})
	}
	return r.FS.RemoveAll(name)
}

// enqueue takes over f, or reports false if it must be freed at once.
func (r *reclaimFS) enqueue(f unlinked) bool {
	free := r.free()
	r.mu.Lock()
	defer r.mu.Unlock()
	if notify.Closed(r.closing) || len(r.mu.files) >= r.maxFiles || !mayPace(free, r.mu.bytes+f.size, r.margin) {
		return false
	}

	r.mu.files = append(r.mu.files, f)
	r.mu.bytes += f.size
	if len(r.mu.files) == 1 {
		r.running.Go(func() { r.run(f) })
	}
	return true
}

// free returns the available bytes, or 0 if they are unknown.
func (r *reclaimFS) free() int64 {
	free, _ := availableBytes(r.FS, r.root)
	return free
}

// run frees the waiting files, of which f is the first.
func (r *reclaimFS) run(f unlinked) {
	for more := true; more; {
		left := r.shrink(f)
		_ = f.Close() // frees what is left

		r.mu.Lock()
		r.mu.files = r.mu.files[1:]
		r.mu.bytes -= left
		more = len(r.mu.files) > 0
		if more {
			f = r.mu.files[0]
		}
		r.mu.Unlock()
	}
}

// shrink truncates f in steps and returns its remaining size. It stops early if the store closes,
// disk space runs short or a truncation fails.
func (r *reclaimFS) shrink(f unlinked) (size int64) {
	for size = f.size; size > 0 && !notify.Closed(r.closing) && mayPace(r.free(), r.waiting(), r.margin); {
		began := time.Now()
		step := min(size, reclaimStep)
		if f.Truncate(size-step) != nil {
			break
		}

		size -= step
		r.mu.Lock()
		r.mu.bytes -= step
		r.mu.Unlock()

		_ = clock.Sleep(context.Background(), reclaimPause+time.Since(began), r.closing)
	}
	return size
}

// waiting returns the bytes that deleted files still hold.
func (r *reclaimFS) waiting() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.bytes
}

// close frees all waiting files at once and stops the pacing of deletions. It must be called once.
func (r *reclaimFS) close() {
	r.mu.Lock()
	close(r.closing)
	r.mu.Unlock()
	r.running.Wait()
}
