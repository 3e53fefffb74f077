package metastore

import (
	"io"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// revocableFS lets a directory be taken away from a Pebble instance that has
// failed and cannot be closed. After revoke, the instance holds no descriptor or
// lock, and any attempt to use or change a file blocks forever, so it cannot
// disturb the next instance.
type revocableFS struct {
	vfs.FS
	calls sync.WaitGroup // in progress; Add only under mu and before revoked

	mu struct {
		sync.Mutex
		revoked bool
		open    map[*lease]bool
	}
}

func newRevocableFS(inner vfs.FS) *revocableFS {
	fs := &revocableFS{FS: inner}
	fs.mu.open = map[*lease]bool{}
	return fs
}

// revoke waits for calls in progress and closes all files and locks. It is
// idempotent.
func (fs *revocableFS) revoke() {
	fs.mu.Lock()
	fs.mu.revoked = true
	fs.mu.Unlock()
	fs.calls.Wait()
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for l := range fs.mu.open {
		_ = l.resource.Close() // the database has already failed
	}
	clear(fs.mu.open)
}

// enter begins a call and returns the function that ends it.
func (fs *revocableFS) enter() (leave func()) {
	fs.mu.Lock()
	if fs.mu.revoked {
		fs.mu.Unlock()
		select {}
	}
	fs.calls.Add(1)
	fs.mu.Unlock()
	return fs.calls.Done
}

// lease is an open file or a lock.
type lease struct {
	fs       *revocableFS
	resource io.Closer
}

func (fs *revocableFS) track(resource io.Closer) *lease {
	l := &lease{fs, resource}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.mu.open[l] = true
	return l
}

func (l *lease) Close() error {
	defer l.fs.enter()()
	l.fs.mu.Lock()
	delete(l.fs.mu.open, l)
	l.fs.mu.Unlock()
	return l.resource.Close()
}

func (fs *revocableFS) file(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return revocableFile{f, fs.track(f)}, nil
}

func (fs *revocableFS) Lock(name string) (io.Closer, error) {
	defer fs.enter()()
	lock, err := fs.FS.Lock(name)
	if err != nil {
		return nil, err
	}
	return fs.track(lock), nil
}

func (fs *revocableFS) Unwrap() vfs.FS { return fs.FS }

func (fs *revocableFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	defer fs.enter()()
	return fs.file(fs.FS.Create(name, c))
}

func (fs *revocableFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	defer fs.enter()()
	return fs.file(fs.FS.Open(name, opts...))
}

func (fs *revocableFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	defer fs.enter()()
	return fs.file(fs.FS.OpenReadWrite(name, c, opts...))
}

func (fs *revocableFS) OpenDir(name string) (vfs.File, error) {
	defer fs.enter()()
	return fs.file(fs.FS.OpenDir(name))
}

func (fs *revocableFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	defer fs.enter()()
	return fs.file(fs.FS.ReuseForWrite(from, to, c))
}

func (fs *revocableFS) Link(from, to string) error {
	defer fs.enter()()
	return fs.FS.Link(from, to)
}

func (fs *revocableFS) Rename(from, to string) error {
	defer fs.enter()()
	return fs.FS.Rename(from, to)
}

func (fs *revocableFS) Remove(name string) error {
	defer fs.enter()()
	return fs.FS.Remove(name)
}

func (fs *revocableFS) RemoveAll(name string) error {
	defer fs.enter()()
	return fs.FS.RemoveAll(name)
}

type revocableFile struct {
	vfs.File
	lease *lease
}

func (f revocableFile) Close() error { return f.lease.Close() }

// Fd hides the descriptor, whose number may belong to another file after revoke.
func (revocableFile) Fd() uintptr { return vfs.InvalidFd }

func (f revocableFile) Read(b []byte) (int, error) {
	defer f.lease.fs.enter()()
	return f.File.Read(b)
}

func (f revocableFile) ReadAt(b []byte, off int64) (int, error) {
	defer f.lease.fs.enter()()
	return f.File.ReadAt(b, off)
}

func (f revocableFile) Write(b []byte) (int, error) {
	defer f.lease.fs.enter()()
	return f.File.Write(b)
}

func (f revocableFile) WriteAt(b []byte, off int64) (int, error) {
	defer f.lease.fs.enter()()
	return f.File.WriteAt(b, off)
}

func (f revocableFile) Preallocate(off, length int64) error {
	defer f.lease.fs.enter()()
	return f.File.Preallocate(off, length)
}

func (f revocableFile) Prefetch(off, length int64) error {
	defer f.lease.fs.enter()()
	return f.File.Prefetch(off, length)
}

func (f revocableFile) Sync() error {
	defer f.lease.fs.enter()()
	return f.File.Sync()
}

func (f revocableFile) SyncData() error {
	defer f.lease.fs.enter()()
	return f.File.SyncData()
}

func (f revocableFile) SyncTo(length int64) (bool, error) {
	defer f.lease.fs.enter()()
	return f.File.SyncTo(length)
}
