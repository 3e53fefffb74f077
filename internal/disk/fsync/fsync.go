// Package fsync makes the files of a data directory survive a power loss. Package durable does that
// for files outside one, which are not reached through a vfs.FS.
package fsync

import (
	"bytes"
	"errors"
	"io/fs"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// TempSuffix is the suffix of temporary files.
const TempSuffix = ".tmp"

// ReplaceFile atomically and durably replaces the file at path with data.
func ReplaceFile(fsys vfs.FS, path string, data []byte) error {
	temp := path + TempSuffix
	if err := WriteFile(fsys, temp, data); err != nil {
		return err
	}
	if err := fsys.Rename(temp, path); err != nil {
		return err
	}
	return Dir(fsys, fsys.PathDir(path))
}

// WriteFile writes a new file and syncs its content. Its name is not durable.
func WriteFile(fsys vfs.FS, path string, data []byte) error {
	f, err := fsys.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	// vfs.File.Write may modify its argument.
	if _, err = f.Write(bytes.Clone(data)); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// Dir makes the entries of a directory durable.
func Dir(fsys vfs.FS, path string) error {
	d, err := fsys.OpenDir(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// IsImpossible reports whether an error from syncing a directory means that this process can never sync it. Either it
// may not open the directory, or the file system has no sync, like squashfs and autofs.
//
// Ignore such an error only for the parent of a directory that the operator has provided. That directory may be a
// mount point, whose name is the operator's responsibility.
func IsImpossible(err error) bool {
	unsupported := errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.EROFS) || errors.Is(err, errors.ErrUnsupported)
	return unsupported || errors.Is(err, fs.ErrPermission)
}
