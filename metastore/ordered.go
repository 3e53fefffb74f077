package metastore

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// orderedFS syncs a directory before creating or removing a file in it, so that a power loss
// cannot keep that change and lose an earlier one.
//
// Pebble relies on this order, which file systems do not guarantee. To switch manifests, as on
// every open, it creates the manifest and a marker that names it, removes the old marker, and
// only then syncs the directory. A marker without its manifest makes the database unopenable,
// and a missing marker loses the state. The cost is a few syncs per open and flush.
type orderedFS struct{ vfs.FS }

func (fs orderedFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := syncDir(fs.FS, fs.PathDir(name)); err != nil {
		return nil, err
	}
	return fs.FS.Create(name, c)
}

func (fs orderedFS) Remove(name string) error {
	if err := syncDir(fs.FS, fs.PathDir(name)); err != nil {
		return err
	}
	return fs.FS.Remove(name)
}

func (fs orderedFS) Unwrap() vfs.FS { return fs.FS }

// syncDir makes the entries of a directory durable.
func syncDir(fs vfs.FS, dir string) error {
	d, err := fs.OpenDir(dir)
	if err == nil {
		err = errors.Join(d.Sync(), d.Close())
	}
	if err != nil {
		return fmt.Errorf("metastore: sync %s: %w", dir, err)
	}
	return nil
}
