// Package durable makes files outside a data directory survive a power loss.
package durable

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"runtime"

	"github.com/stelelog/stele/internal/disk/fsync"
)

// SyncDir makes the names in a directory durable. It does nothing on Windows, which cannot sync one.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil
	}

	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(fsync.ExplainDir(dir, f.Sync()), f.Close())
}

// WriteFile creates or replaces a file at once with what fill writes to a temporary file beside it,
// which has the mode 0600. It leaves no temporary file when it returns.
func WriteFile(path string, fill func(*os.File) error) error {
	dir := filepath.Dir(path)
	f, err := os.CreateTemp(dir, filepath.Base(path)+".*.partial")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())

	if err := cmp.Or(fill(f), f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return err
	}
	return SyncDir(dir)
}
