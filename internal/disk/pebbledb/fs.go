package pebbledb

import (
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/notify"
)

// failStopFS hides write errors from Pebble. The first failed write, sync or directory change
// fails the database. That call and all later ones then block, so Pebble sees a hung disk. Once
// the guard has been closed and the directory revoked, they report success and do nothing, so that
// Pebble can be closed too.
//
// Returning the error is not safe. Pebble panics on some errors (DB.rotateWAL, if a log cannot
// be closed or created) while a caller has deferred the Unlock of a mutex that is not held,
// which kills the process despite recover. On others it calls Fatalf or retries forever. A
// failed write ends the database in any case.
//
// Errors are returned normally for reads and removals, and for files that pebble.Open finds missing.
type failStopFS struct {
	vfs.FS
	g *Guard
}

// pass hides the result of a call. If the database has failed, it blocks until that is abandoned.
func (fs failStopFS) pass(what, name string, err error) error {
	if !fs.g.opened.Load() && errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err != nil {
		fs.g.Fail(fmt.Errorf("%s: %s %s: %w", fs.g.cfg.Name, what, name, err))
	}
	if notify.Closed(fs.g.failed) {
		<-fs.g.abandoned
	}
	return nil
}

func (fs failStopFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	return fs.file("create", name, f, err)
}

func (fs failStopFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.OpenReadWrite(name, c, opts...)
	return fs.file("open", name, f, err)
}

func (fs failStopFS) OpenDir(name string) (vfs.File, error) {
	f, err := fs.FS.OpenDir(name)
	return fs.file("open", name, f, err)
}

func (fs failStopFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.ReuseForWrite(from, to, c)
	return fs.file("reuse", from, f, err)
}

func (fs failStopFS) Link(from, to string) error {
	return fs.pass("link", from, fs.FS.Link(from, to))
}

func (fs failStopFS) Rename(from, to string) error {
	return fs.pass("rename", from, fs.FS.Rename(from, to))
}

// numberedFile matches the files whose names an open database never uses again.
var numberedFile = regexp.MustCompile(`^(\d+\.(sst|log|blob)|MANIFEST-\d+)$`)

// Remove has a failed removal retried for as long as the database is open.
func (fs failStopFS) Remove(name string) error {
	err := fs.FS.Remove(name)
	if !numberedFile.MatchString(fs.PathBase(name)) {
		return err
	}

	fs.g.cfg.Leftovers.Note(name, err, func() error {
		err := fs.g.Run(func() error { return fs.FS.Remove(name) })
		if errors.Is(err, fs.g.cfg.ErrClosed) || fs.g.Err() != nil {
			return nil // the next open removes the file
		}
		return err
	})
	return err
}

// GetDiskUsage returns the one error that Pebble does not report as a failed job. It can work without the figure.
func (fs failStopFS) GetDiskUsage(path string) (vfs.DiskUsage, error) {
	usage, err := fs.FS.GetDiskUsage(path)
	if err != nil {
		return usage, vfs.ErrUnsupported
	}
	return usage, nil
}

func (fs failStopFS) Unwrap() vfs.FS { return fs.FS }

func (fs failStopFS) file(what, name string, f vfs.File, err error) (vfs.File, error) {
	if err = fs.pass(what, name, err); err != nil {
		return nil, err
	}
	if f == nil {
		f = revocableFile{lease: &lease{fs: fs.g.fs}} // revoked, so it needs no file
	}
	return failStopFile{f, fs, name}, nil
}

// failStopFile is a writable file of a failStopFS.
type failStopFile struct {
	vfs.File
	fs   failStopFS
	name string
}

func (f failStopFile) Write(b []byte) (int, error) {
	n, err := f.File.Write(b)
	if err = f.fs.pass("write", f.name, err); err != nil {
		return n, err
	}
	return len(b), nil
}

func (f failStopFile) WriteAt(b []byte, off int64) (int, error) {
	n, err := f.File.WriteAt(b, off)
	if err = f.fs.pass("write", f.name, err); err != nil {
		return n, err
	}
	return len(b), nil
}

func (f failStopFile) Sync() error { return f.fs.pass("sync", f.name, f.File.Sync()) }

func (f failStopFile) SyncData() error { return f.fs.pass("sync", f.name, f.File.SyncData()) }

func (f failStopFile) SyncTo(n int64) (bool, error) {
	full, err := f.File.SyncTo(n)
	return full, f.fs.pass("sync", f.name, err)
}

// Stat is called on a recycled log.
func (f failStopFile) Stat() (vfs.FileInfo, error) {
	info, failed := f.File.Stat()
	if err := f.fs.pass("stat", f.name, failed); err != nil || failed == nil {
		return info, err
	}
	return emptyFileInfo{}, nil
}

type emptyFileInfo struct{ vfs.FileInfo }

func (emptyFileInfo) Size() int64 { return 0 }

func (f failStopFile) Close() error { return f.fs.pass("close", f.name, f.File.Close()) }

// orderedFS syncs a directory before creating or removing a file in it, so that a power loss
// cannot keep that change and lose an earlier one.
//
// Pebble relies on this order, which file systems do not guarantee. To switch manifests, as on
// every open, it creates the manifest and a marker that names it, removes the old marker, and
// only then syncs the directory. A marker without its manifest makes the database unopenable,
// and a missing marker loses the state. The cost is a few syncs per open and flush.
type orderedFS struct{ vfs.FS }

func (fs orderedFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := SyncDir(fs.FS, fs.PathDir(name)); err != nil {
		return nil, err
	}
	return fs.FS.Create(name, c)
}

func (fs orderedFS) Remove(name string) error {
	if err := SyncDir(fs.FS, fs.PathDir(name)); err != nil {
		return err
	}
	return fs.FS.Remove(name)
}

func (fs orderedFS) Unwrap() vfs.FS { return fs.FS }

// SyncDir makes the entries of a directory durable.
func SyncDir(fs vfs.FS, dir string) error {
	d, err := fs.OpenDir(dir)
	if err == nil {
		err = errors.Join(d.Sync(), d.Close())
	}
	if err != nil {
		return fmt.Errorf("sync %s: %w", dir, err)
	}
	return nil
}

// revocableFS lets a directory be taken away from a Pebble instance that has
// failed and cannot be closed. After revoke, the instance holds no descriptor or
// lock, and any attempt to use or change a file fails, so it cannot
// disturb the next instance.
type revocableFS struct {
	vfs.FS
	calls sync.WaitGroup // in progress; Add only under mu and before revoked

	mu struct {
		sync.Mutex
		revoked  bool
		refusals int // calls that may still fail; later ones block forever
		open     map[*lease]bool
	}
}

func newRevocableFS(inner vfs.FS) *revocableFS {
	fs := &revocableFS{FS: inner}
	fs.mu.open = map[*lease]bool{}
	return fs
}

var errRevoked = errors.New("the database was abandoned")

// revoke waits for calls in progress and closes all files and locks. Only the given number of later
// calls return, because Pebble retries some failures without a pause.
func (fs *revocableFS) revoke(refusals int) {
	fs.mu.Lock()
	fs.mu.revoked = true
	fs.mu.refusals = refusals
	fs.mu.Unlock()
	fs.calls.Wait()
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for l := range fs.mu.open {
		_ = l.resource.Close() // the database has already failed
	}
	clear(fs.mu.open)
}

// enter begins a call. Unless it returns an error, the caller must call fs.calls.Done.
func (fs *revocableFS) enter() error {
	fs.mu.Lock()
	if !fs.mu.revoked {
		fs.calls.Add(1)
		fs.mu.Unlock()
		return nil
	}
	fs.mu.refusals--
	refuse := fs.mu.refusals >= 0
	fs.mu.Unlock()
	if !refuse {
		select {}
	}
	return errRevoked
}

// do calls f unless fs is revoked.
func (fs *revocableFS) do(f func() error) error {
	if err := fs.enter(); err != nil {
		return err
	}
	defer fs.calls.Done()
	return f()
}

// get is like do for a function with a result.
func get[T any](fs *revocableFS, f func() (T, error)) (result T, err error) {
	err = fs.do(func() (err error) { result, err = f(); return err })
	return result, err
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
	if l.fs.enter() != nil {
		return nil // revoke has closed it
	}
	defer l.fs.calls.Done()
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
	return get(fs, func() (io.Closer, error) {
		lock, err := fs.FS.Lock(name)
		if err != nil {
			return nil, err
		}
		return fs.track(lock), nil
	})
}

func (fs *revocableFS) Unwrap() vfs.FS { return fs.FS }

func (fs *revocableFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return get(fs, func() (vfs.File, error) { return fs.file(fs.FS.Create(name, c)) })
}

func (fs *revocableFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return get(fs, func() (vfs.File, error) { return fs.file(fs.FS.Open(name, opts...)) })
}

func (fs *revocableFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return get(fs, func() (vfs.File, error) { return fs.file(fs.FS.OpenReadWrite(name, c, opts...)) })
}

func (fs *revocableFS) OpenDir(name string) (vfs.File, error) {
	return get(fs, func() (vfs.File, error) { return fs.file(fs.FS.OpenDir(name)) })
}

func (fs *revocableFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return get(fs, func() (vfs.File, error) { return fs.file(fs.FS.ReuseForWrite(from, to, c)) })
}

func (fs *revocableFS) Link(from, to string) error {
	return fs.do(func() error { return fs.FS.Link(from, to) })
}

func (fs *revocableFS) Rename(from, to string) error {
	return fs.do(func() error { return fs.FS.Rename(from, to) })
}

func (fs *revocableFS) Remove(name string) error {
	return fs.do(func() error { return fs.FS.Remove(name) })
}

func (fs *revocableFS) RemoveAll(name string) error {
	return fs.do(func() error { return fs.FS.RemoveAll(name) })
}

type revocableFile struct {
	vfs.File
	lease *lease
}

func (f revocableFile) Close() error { return f.lease.Close() }

// Fd hides the descriptor, whose number may belong to another file after revoke.
func (revocableFile) Fd() uintptr { return vfs.InvalidFd }

func (f revocableFile) Read(b []byte) (int, error) {
	return get(f.lease.fs, func() (int, error) { return f.File.Read(b) })
}

func (f revocableFile) ReadAt(b []byte, off int64) (int, error) {
	return get(f.lease.fs, func() (int, error) { return f.File.ReadAt(b, off) })
}

func (f revocableFile) Write(b []byte) (int, error) {
	return get(f.lease.fs, func() (int, error) { return f.File.Write(b) })
}

func (f revocableFile) WriteAt(b []byte, off int64) (int, error) {
	return get(f.lease.fs, func() (int, error) { return f.File.WriteAt(b, off) })
}

func (f revocableFile) Preallocate(off, length int64) error {
	return f.lease.fs.do(func() error { return f.File.Preallocate(off, length) })
}

func (f revocableFile) Prefetch(off, length int64) error {
	return f.lease.fs.do(func() error { return f.File.Prefetch(off, length) })
}

func (f revocableFile) Sync() error {
	return f.lease.fs.do(func() error { return f.File.Sync() })
}

func (f revocableFile) SyncData() error {
	return f.lease.fs.do(func() error { return f.File.SyncData() })
}

func (f revocableFile) SyncTo(length int64) (bool, error) {
	return get(f.lease.fs, func() (bool, error) { return f.File.SyncTo(length) })
}

func (f revocableFile) Stat() (vfs.FileInfo, error) {
	return get(f.lease.fs, func() (vfs.FileInfo, error) { return f.File.Stat() })
}
