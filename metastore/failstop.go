package metastore

import (
	"fmt"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/notify"
)

// failStopFS hides write errors from Pebble. The first failed write, sync or directory change
// fails the database. That call and all later ones then block forever, so Pebble sees a hung
// disk.
//
// Returning the error is not safe. Pebble panics on some errors (DB.rotateWAL, if a log cannot
// be closed or created) while a caller has deferred the Unlock of a mutex that is not held,
// which kills the process despite recover. On others it calls Fatalf or retries forever. A
// failed write ends the database in any case.
//
// Errors are returned normally while the database is being opened, and always for reads and
// removals.
type failStopFS struct {
	vfs.FS
	d     *database
	armed *atomic.Bool
}

// pass returns err until fs is armed. After that it returns nil, or blocks forever if the
// database has failed.
func (fs failStopFS) pass(what, name string, err error) error {
	if !fs.armed.Load() {
		return err
	}
	if err != nil {
		fs.d.fail(fmt.Errorf("metastore: %s %s: %w", what, name, err))
	}
	if notify.Closed(fs.d.failed) {
		select {}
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

func (fs failStopFS) Unwrap() vfs.FS { return fs.FS }

func (fs failStopFS) file(what, name string, f vfs.File, err error) (vfs.File, error) {
	if err = fs.pass(what, name, err); err != nil {
		return nil, err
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
	return n, f.fs.pass("write", f.name, err)
}

func (f failStopFile) WriteAt(b []byte, off int64) (int, error) {
	n, err := f.File.WriteAt(b, off)
	return n, f.fs.pass("write", f.name, err)
}

func (f failStopFile) Sync() error { return f.fs.pass("sync", f.name, f.File.Sync()) }

func (f failStopFile) SyncData() error { return f.fs.pass("sync", f.name, f.File.SyncData()) }

func (f failStopFile) SyncTo(n int64) (bool, error) {
	full, err := f.File.SyncTo(n)
	return full, f.fs.pass("sync", f.name, err)
}

func (f failStopFile) Close() error { return f.fs.pass("close", f.name, f.File.Close()) }
