package storage

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/directio"
)

// FS is the file system that a Store uses: Pebble's vfs.FS, which the metadata store shares,
// plus Truncate. Implementations must be safe for concurrent use.
type FS interface {
	vfs.FS
	// Truncate sets the size of an existing file. The new size is durable after the next Sync
	// of any handle of the file.
	Truncate(name string, size int64) error
}

// DiskFS returns the operating system's file system.
func DiskFS() FS { return diskFS{vfs.Default} }

type diskFS struct{ vfs.FS }

// canonical normalizes dir so that paths below it can be compared.
func canonical(fsys FS, dir string) (string, error) {
	if _, ok := fsys.(diskFS); ok {
		return filepath.Abs(dir)
	}
	return fsys.PathJoin(dir), nil
}

func (diskFS) Truncate(name string, size int64) error { return os.Truncate(name, size) }

// DirectFS is an FS that can bypass the page cache. The store uses it for the
// journal and for busy logs. [DiskFS] implements it, with support for ext4 and XFS
// on Linux with 4 KiB pages. Any other FS, including struct{ FS }{DiskFS()}, gets
// buffered writes.
//
// A log is busy after 128 KiB of writes, or 768 KiB if buffers are short, until its writes pause for
// 0.2 s. DiskFS copies writes of 32 KiB or more to a transparent huge page, unless the kernel disables
// those, because virtual disks take contiguous memory faster. That needs up to 8 MiB per process,
// outside the Go heap and the memory budget.
type DirectFS interface {
	FS
	// OpenDirect opens an existing file for direct writes (O_DIRECT). Other
	// handles of the file must see the writes, and syncing any of them must make
	// the writes durable. If OpenDirect fails, the store uses buffered writes.
	OpenDirect(name string) (DirectFile, error)
}

// DirectFile is a file opened for direct writes. The address, length and offset of
// each write are multiples of 4096.
type DirectFile = interface {
	io.WriterAt
	io.Closer
}

func (diskFS) OpenDirect(name string) (DirectFile, error) {
	return directio.Open(name)
}

// directWriter is a second handle of a file, for direct writes. The zero value
// leaves all writes to the buffered handle.
//
// It does not use O_DSYNC: a write that lacks space may be retried and a sync may
// not, and one system call cannot say which of them failed.
type directWriter struct{ file DirectFile }

// openDirect returns the zero value if fsys is nil or cannot open the file.
func openDirect(fsys DirectFS, path string) directWriter {
	if fsys != nil {
		if f, err := fsys.OpenDirect(path); err == nil {
			return directWriter{f}
		}
	}
	return directWriter{}
}

// tryWrite writes whole pages. If it returns false and no error, the caller must
// write all of p to the buffered handle, which can wait for disk space.
func (d *directWriter) tryWrite(p []byte, off int64) (bool, error) {
	if d.file == nil {
		return false, nil
	}

	err := writeFull(d.file, p, off)
	switch {
	case errors.Is(err, syscall.EINVAL): // the device needs a larger alignment
		d.close()
		return false, nil
	case isNoSpace(err):
		return false, nil
	}
	return err == nil, err
}

// write writes the whole pages of p directly and the rest to buffered. It never
// pads, so no byte outside p is rewritten and the file size stays exact.
func (d *directWriter) write(buffered io.WriterAt, p []byte, off int64) error {
	from := pageAlign(off) - off
	to := (off+int64(len(p)))&^(pageSize-1) - off
	if d.file == nil || from >= to || !directio.Aligned(p[from:]) {
		return writeFull(buffered, p, off)
	}

	if err := writeFull(buffered, p[:from], off); err != nil {
		return err
	}
	done, err := d.tryWrite(p[from:to], off+from)
	if err != nil {
		return err
	}
	if done {
		from = to
	}

	return writeFull(buffered, p[from:], off+from)
}

func (d *directWriter) close() {
	if d.file != nil {
		_ = d.file.Close() // every write has already reported its result
		d.file = nil
	}
}

func writeFull(f io.WriterAt, p []byte, off int64) error {
	if len(p) == 0 {
		return nil
	}
	n, err := f.WriteAt(p, off)
	if err == nil && n < len(p) {
		return io.ErrShortWrite
	}
	return err
}
