package storage

import (
	"os"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/filewatch"
)

// Internals is not meant for hosts: it is exported only for the packages of this module.
// It returns the file system of the data directory, with its operations in progress.
func (s *Store) Internals() filewatch.Disk { return s.disk }

// watchedFS registers its operations with a watch. It leaves out RemoveAll and List, which can take
// any time on a healthy disk.
type watchedFS struct {
	FS
	watch *filewatch.Watch
}

func (fs watchedFS) Unwrap() vfs.FS { return fs.FS }

func (fs watchedFS) open(name string, open func() (vfs.File, error)) (vfs.File, error) {
	defer fs.watch.End(fs.watch.Begin("open", name, 0))
	f, err := open()
	if err != nil {
		return nil, err
	}
	return &watchedFile{File: f, path: name, watch: fs.watch}, nil
}

func (fs watchedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return fs.open(name, func() (vfs.File, error) { return fs.FS.Open(name, opts...) })
}

func (fs watchedFS) OpenDir(name string) (vfs.File, error) {
	return fs.open(name, func() (vfs.File, error) { return fs.FS.OpenDir(name) })
}

func (fs watchedFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.open(name, func() (vfs.File, error) { return fs.FS.Create(name, c) })
}

func (fs watchedFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return fs.open(name, func() (vfs.File, error) { return fs.FS.OpenReadWrite(name, c, opts...) })
}

func (fs watchedFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.open(to, func() (vfs.File, error) { return fs.FS.ReuseForWrite(from, to, c) })
}

func (fs watchedFS) Stat(name string) (vfs.FileInfo, error) {
	defer fs.watch.End(fs.watch.Begin("stat", name, 0))
	return fs.FS.Stat(name)
}

func (fs watchedFS) Link(from, to string) error {
	defer fs.watch.End(fs.watch.Begin("link", from, 0))
	return fs.FS.Link(from, to)
}

func (fs watchedFS) Rename(from, to string) error {
	defer fs.watch.End(fs.watch.Begin("rename", from, 0))
	return fs.FS.Rename(from, to)
}

func (fs watchedFS) Remove(name string) error {
	defer fs.watch.End(fs.watch.Begin("remove", name, 0))
	return fs.FS.Remove(name)
}

func (fs watchedFS) Truncate(name string, size int64) error {
	defer fs.watch.End(fs.watch.Begin("truncate", name, 0))
	return fs.FS.Truncate(name, size)
}

func (fs watchedFS) MkdirAll(dir string, perm os.FileMode) error {
	defer fs.watch.End(fs.watch.Begin("mkdir", dir, 0))
	return fs.FS.MkdirAll(dir, perm)
}

type watchedFile struct {
	vfs.File
	path     string
	watch    *filewatch.Watch
	unsynced atomic.Int64 // bytes written since the last sync began
}

func (f *watchedFile) Read(b []byte) (int, error) {
	defer f.watch.End(f.watch.Begin("read", f.path, int64(len(b))))
	return f.File.Read(b)
}

func (f *watchedFile) ReadAt(b []byte, off int64) (int, error) {
	defer f.watch.End(f.watch.Begin("read", f.path, int64(len(b))))
	return f.File.ReadAt(b, off)
}

func (f *watchedFile) Write(b []byte) (int, error) {
	defer f.watch.End(f.watch.Begin("write", f.path, int64(len(b))))
	f.unsynced.Add(int64(len(b)))
	return f.File.Write(b)
}

func (f *watchedFile) WriteAt(b []byte, off int64) (int, error) {
	defer f.watch.End(f.watch.Begin("write", f.path, int64(len(b))))
	f.unsynced.Add(int64(len(b)))
	return f.File.WriteAt(b, off)
}

func (f *watchedFile) Preallocate(off, length int64) error {
	defer f.watch.End(f.watch.Begin("preallocate", f.path, length))
	return f.File.Preallocate(off, length)
}

func (f *watchedFile) Sync() error     { return f.sync(f.File.Sync) }
func (f *watchedFile) SyncData() error { return f.sync(f.File.SyncData) }

func (f *watchedFile) sync(sync func() error) error {
	defer f.watch.End(f.watch.Begin("sync", f.path, f.unsynced.Swap(0)))
	return sync()
}

func (f *watchedFile) SyncTo(length int64) (fullSync bool, err error) {
	defer f.watch.End(f.watch.Begin("sync", f.path, f.unsynced.Load()))
	return f.File.SyncTo(length)
}

// Close may write, as on a network file system.
func (f *watchedFile) Close() error {
	defer f.watch.End(f.watch.Begin("close", f.path, f.unsynced.Load()))
	return f.File.Close()
}

// watchedDirectFS registers direct writes with a watch.
type watchedDirectFS struct {
	DirectFS
	watch *filewatch.Watch
}

func (fs watchedDirectFS) OpenDirect(name string) (DirectFile, error) {
	defer fs.watch.End(fs.watch.Begin("open", name, 0))
	f, err := fs.DirectFS.OpenDirect(name)
	if err != nil {
		return nil, err
	}
	return watchedDirectFile{f, name, fs.watch}, nil
}

type watchedDirectFile struct {
	DirectFile
	path  string
	watch *filewatch.Watch
}

func (f watchedDirectFile) WriteAt(b []byte, off int64) (int, error) {
	defer f.watch.End(f.watch.Begin("write", f.path, int64(len(b))))
	f.watch.NoteDirect(f.path, int64(len(b)))
	return f.DirectFile.WriteAt(b, off)
}
