// Package fsync makes the files of a data directory survive a power loss. Package durable does that
// for files outside one, which are not reached through a vfs.FS.
package fsync

import (
	"bytes"
	"errors"
	"fmt"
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
	return errors.Join(ExplainDir(path, d.Sync()), d.Close())
}

// ExplainDir adds the cause to err, the result of syncing the directory at path, if the file system has no such
// operation. The system call says only "invalid argument".
func ExplainDir(path string, err error) error {
	if !isUnsupported(err) {
		return err
	}
	return fmt.Errorf("the file system of %s cannot sync directories, so a power loss could lose its files; "+
		"use a directory on another file system, such as ext4 or XFS: %w", path, err)
}

func isUnsupported(err error) bool {
	return errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported)
}

// IsImpossible reports whether an error from syncing a directory means that this process can never sync it. Either it
// may not open the directory, or the file system has no sync, like squashfs and autofs.
//
// Ignore such an error only for the parent of a directory that the operator has provided. That directory may be a
// mount point, whose name is the operator's responsibility.
func IsImpossible(err error) bool {
	return isUnsupported(err) || errors.Is(err, syscall.EROFS) || errors.Is(err, fs.ErrPermission)
}
