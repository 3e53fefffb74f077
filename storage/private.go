package storage

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// dirMode is the mode of the directories in a data directory. It admits the group, so that the mode of the data
// directory alone decides about a group's access. It keeps other users out of a volume whose mode cannot be changed.
const dirMode = 0o750

const (
	groupBits  fs.FileMode = 0o070
	othersBits fs.FileMode = 0o007
)

// privateMode returns the mode that a data directory should have instead of the given one.
func privateMode(mode fs.FileMode, created bool) fs.FileMode {
	// A mode that admits a group but nobody else is an operator's choice, and so is the setgid bit.
	// In any other mode, the group's rights come from the umask, and the group may be all users.
	deliberate := mode&fs.ModeSetgid != 0 || (!created && mode&othersBits == 0)
	if deliberate {
		return mode &^ othersBits
	}
	return mode &^ (groupBits | othersBits)
}

// makePrivate keeps other local users out of a data directory on the operating system's file system.
func makePrivate(dir string, created bool) error {
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}

	mode := privateMode(info.Mode(), created)
	if mode == info.Mode() || os.Chmod(dir, mode) == nil {
		return nil
	}

	// A mount point may belong to another user. All records are in its subdirectories, which are the node's own.
	return closeSubdirectories(dir)
}

func closeSubdirectories(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		if !entry.IsDir() || ignoredInDataDir(entry.Name()) {
			continue
		}

		info, failed := entry.Info()
		if failed == nil && info.Mode()&othersBits != 0 {
			failed = os.Chmod(filepath.Join(dir, entry.Name()), info.Mode()&^othersBits)
		}
		err = errors.Join(err, failed)
	}
	return err
}
