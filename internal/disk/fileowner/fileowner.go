// Package fileowner keeps a service's files usable after an operator has run a command on them as another
// user, usually root. A file that replaces another gets its owner and mode, and a new one goes to the
// service's user. On systems without Unix owners, it changes nothing.
package fileowner

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/stelelog/stele/internal/disk/durable"
)

// Keep gives next the owner, group and mode of the file old, which it is about to replace. It does nothing
// if old does not exist. It fails if the process may not do that, since the owner could lose access.
func Keep(next, old string) error {
	info, err := os.Stat(old)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	if err := copyAccess(next, info); err != nil {
		return fmt.Errorf("cannot keep the owner and mode of %s; run the command as its owner or as root: %w", old, err)
	}
	return nil
}

// Inherit gives a file or directory that root has created the owner and group of model. It does nothing
// for other users, and where root has no such privilege, as on most NFS mounts.
func Inherit(path, model string) error {
	if os.Geteuid() != 0 {
		return nil
	}

	info, err := os.Stat(model)
	if err != nil {
		return err
	}
	return giveAway(path, info)
}

// MkdirAll is os.MkdirAll. It makes each directory that it creates durable, and calls Inherit for it.
func MkdirAll(dir string, perm fs.FileMode, model string) error {
	parent := filepath.Dir(dir)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) || parent == dir {
		return os.MkdirAll(dir, perm) // which reports what is wrong, if anything
	}

	if err := MkdirAll(parent, perm, model); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, perm); err != nil {
		return err
	}

	// A user may be allowed to write to a directory but not to open it.
	if err := durable.SyncDir(parent); err != nil && !errors.Is(err, fs.ErrPermission) {
		return err
	}
	return Inherit(dir, model)
}
