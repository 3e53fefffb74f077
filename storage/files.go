package storage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/stelelog/stele/internal/disk/fsync"
)

// maxSealedText is the maximum size of a checksummed text file. The largest value is the initial
// cluster configuration, at a few hundred bytes per member.
const maxSealedText = 4 << 20

// tempSuffix is the suffix of temporary files and directories.
const tempSuffix = fsync.TempSuffix

// readSmall reads a whole file that is known to be small.
func readSmall(fsys FS, path string, limit int64) ([]byte, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	text, err := io.ReadAll(io.LimitReader(f, limit+1))
	if err != nil {
		return nil, &DamageError{Path: path, Reason: "cannot be read", Err: err}
	}
	if int64(len(text)) > limit {
		return nil, &DamageError{Path: path, Reason: fmt.Sprintf("is larger than %d bytes", limit)}
	}
	return text, nil
}

// listSorted lists a directory in the order of the names.
func listSorted(fsys FS, dir string) ([]string, error) {
	names, err := fsys.List(dir)
	slices.Sort(names)
	return names, err
}

// exists reports whether there is something at path.
func exists(fsys FS, path string) (bool, error) {
	_, err := fsys.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
