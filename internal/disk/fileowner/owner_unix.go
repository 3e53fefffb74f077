//go:build unix

package fileowner

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
)

func ownerOf(info fs.FileInfo) (user, group int) {
	stat := info.Sys().(*syscall.Stat_t)
	return int(stat.Uid), int(stat.Gid)
}

// copyAccess durably gives a file the owner, group and mode of another.
func copyAccess(path string, from fs.FileInfo) error {
	// The directory may be another user's, who could put a link in the file's place.
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}

	user, group := ownerOf(from)
	hasUser, hasGroup := ownerOf(info)
	if hasUser != user || hasGroup != group {
		// After "chown USER", a file has a group that its owner cannot assign. That rarely grants anything.
		groupMatters := from.Mode()>>3&0o7 != from.Mode()&0o7
		if err := f.Chown(user, group); err != nil && (hasUser != user || groupMatters) {
			return err
		}
	}

	if info.Mode() != from.Mode() {
		if err := f.Chmod(from.Mode()); err != nil {
			return err
		}
	}
	return f.Sync()
}

// giveAway gives a file of root the owner and group of model, if the file system lets it.
func giveAway(path string, model fs.FileInfo) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if user, _ := ownerOf(info); user != 0 {
		return nil
	}

	user, group := ownerOf(model)
	err = os.Lchown(path, user, group)
	unmapped := errors.Is(err, syscall.EINVAL) // the owner is outside a container's user namespace
	if unmapped || errors.Is(err, fs.ErrPermission) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}
