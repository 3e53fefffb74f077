package storage

import (
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"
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
