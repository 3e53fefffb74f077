package metastore

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// orderedFS syncs a directory before a file is made in it or removed, so that no loss
// of power keeps such a change and loses an earlier one.
//
// Pebble counts on that order, which file systems do not promise. To change over to
// another manifest, as it does at each open, it makes the manifest, makes a marker that
// names it, removes the old marker, and only then syncs the directory. The new marker
// without its manifest is a database that never opens again; no marker at all is one
// whose state is gone. The price is a few syncs for each open and each flush.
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

// syncDir makes the names in a directory durable.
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
