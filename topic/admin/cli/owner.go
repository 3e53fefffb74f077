package cli

import (
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/fileowner"
	"github.com/stelelog/stele/storage"
)

// An ownerFS is the disk for a command that changes the directory of a stopped node. It leaves each file
// to the node's user at once, so that the node can also open what an interrupted command has written.
type ownerFS struct {
	storage.FS
	model string // a file of the node's user; the directory itself may be a mount point of root
}

func newOwnerFS(dir string) ownerFS { return ownerFS{storage.DiskFS(), filepath.Join(dir, "FORMAT")} }

// inherit passes on the results of a call that may have created a file.
func inherit[F io.Closer](o ownerFS, name string, f F, err error) (none F, _ error) {
	if err != nil {
		return none, err
	}
	if err := fileowner.Inherit(name, o.model); err != nil {
		return none, errors.Join(err, f.Close())
	}
	return f, nil
}

func (o ownerFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := o.FS.Create(name, category)
	return inherit(o, name, f, err)
}

func (o ownerFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := o.FS.OpenReadWrite(name, category, opts...)
	return inherit(o, name, f, err)
}

func (o ownerFS) Lock(name string) (io.Closer, error) {
	lock, err := o.FS.Lock(name)
	return inherit(o, name, lock, err)
}

func (o ownerFS) MkdirAll(dir string, perm os.FileMode) error {
	return fileowner.MkdirAll(dir, perm, o.model)
}

func (o ownerFS) Rename(from, to string) error {
	if err := fileowner.Keep(from, to); err != nil {
		return err
	}
	return o.FS.Rename(from, to)
}
