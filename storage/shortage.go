package storage

import (
	"os"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/stelelog/stele/internal/disk/shortage"
)

// RetryShortages makes the store wait when it runs out of file descriptors or
// disk space, wherever the error would otherwise be final: in the journal, in
// checkpoints, in writes to logs and to the identity, and in the file system
// returned by FS. Reads of logs and other calls that can simply be repeated
// still return the error. A failed sync is never retried. From then on, writes
// wait rather than use the last quarter of the ballast, which the next Open may need.
//
// Waiting ends when stop is closed. Close it before closing the store or
// anything that writes to it. RetryShortages is safe for concurrent use.
func (s *Store) RetryShortages(stop <-chan struct{}) {
	log := s.journal.logger.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core {
		return zapcore.NewSamplerWithOptions(c, time.Minute, 1, 0)
	}))

	s.reserve.keepForRestart()
	s.logs.retrier.Enable(shortage.Policy{
		Stop: stop,
		Relieve: func(err error) {
			log.Warn("waiting for file descriptors or disk space", zap.Error(err))
			if shortage.OfDescriptors(err) {
				s.logs.files.closeIdle()
			}
		},
	})
}

// Shortage returns the error of an operation that is waiting for file
// descriptors or disk space, or nil if there is none. It does not block and is
// safe for concurrent use.
func (s *Store) Shortage() error { return s.logs.retrier.Err() }

// closeIdle closes a cached file that is not in use and needs no sync, and
// reports whether there was one.
func (h *handles) closeIdle() bool {
	h.mu.Lock()
	victim := h.victimLocked(false)
	if victim != nil {
		h.removeLocked(victim)
	}
	h.mu.Unlock()

	if victim != nil {
		victim.file.Close()
	}
	return victim != nil
}

// retrying returns the file system for operations whose error would fail a log.
func (s *logSet) retrying() FS { return retryFS{s.fs, s.retrier} }

// retryFS waits out a lack of file descriptors or disk space in opens, writes and directory
// changes.
type retryFS struct {
	FS
	retrier *shortage.Retrier
}

func (fs retryFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return shortage.Get(fs.retrier, func() (vfs.File, error) { return fs.FS.Open(name, opts...) })
}

func (fs retryFS) OpenDir(name string) (vfs.File, error) {
	return shortage.Get(fs.retrier, func() (vfs.File, error) { return fs.FS.OpenDir(name) })
}

func (fs retryFS) List(dir string) ([]string, error) {
	return shortage.Get(fs.retrier, func() ([]string, error) { return fs.FS.List(dir) })
}

func (fs retryFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.writable(func() (vfs.File, error) { return fs.FS.Create(name, c) })
}

func (fs retryFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return fs.writable(func() (vfs.File, error) { return fs.FS.OpenReadWrite(name, c, opts...) })
}

// ReuseForWrite takes two steps because the rename cannot be repeated after the
// open has failed.
func (fs retryFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := fs.Rename(from, to); err != nil {
		return nil, err
	}
	return fs.OpenReadWrite(to, c)
}

func (fs retryFS) Link(from, to string) error {
	return fs.retrier.Do(func() error { return fs.FS.Link(from, to) })
}

func (fs retryFS) Rename(from, to string) error {
	return fs.retrier.Do(func() error { return fs.FS.Rename(from, to) })
}

func (fs retryFS) Truncate(name string, size int64) error {
	return fs.retrier.Do(func() error { return fs.FS.Truncate(name, size) })
}

func (fs retryFS) MkdirAll(dir string, perm os.FileMode) error {
	return fs.retrier.Do(func() error { return fs.FS.MkdirAll(dir, perm) })
}

func (fs retryFS) Unwrap() vfs.FS { return fs.FS }

func (fs retryFS) writable(open func() (vfs.File, error)) (vfs.File, error) {
	f, err := shortage.Get(fs.retrier, open)
	if err != nil {
		return nil, err
	}
	return retryFile{f, fs.retrier}, nil
}

// retryFile resumes a short write once there is space.
type retryFile struct {
	vfs.File
	retrier *shortage.Retrier
}

func (f retryFile) Write(b []byte) (done int, err error) {
	err = f.retrier.Do(func() error {
		n, err := f.File.Write(b[done:])
		done += n
		return err
	})
	return done, err
}

func (f retryFile) WriteAt(b []byte, off int64) (done int, err error) {
	err = f.retrier.Do(func() error {
		n, err := f.File.WriteAt(b[done:], off+int64(done))
		done += n
		return err
	})
	return done, err
}
