package clones

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/fsync"
	"github.com/stelelog/stele/raftlog"
)

// markFile marks the directory of a clone. Only its existence counts, and its text is for the operator.
const markFile = "CLONED"

// Halted returns the error of a clone that has given up in dir. Its outcome is Refused.
func Halted(fsys vfs.FS, dir string) error {
	return raftlog.Refused(fmt.Errorf("stele: the cluster has refused this node for a minute, because another process runs as the same member, "+
		"so %s is a copy, as from a disk snapshot: start this node with an empty directory and a name or a cluster of its own; "+
		"only if this directory is the member's real one, stop the other process, delete %s and start again",
		dir, fsys.PathJoin(dir, markFile)))
}

// Mark durably makes Check fail for dir. If an operator removes the mark, the refusals count from zero.
func Mark(fsys vfs.FS, dir string) error {
	if err := fsync.ReplaceFile(fsys, fsys.PathJoin(dir, markFile), []byte(Halted(fsys, dir).Error()+"\n")); err != nil {
		return err
	}

	forgetRefusals(fsys, dir)
	return nil
}

// Check returns the error of Halted if dir is marked, or an error of the file system.
func Check(fsys vfs.FS, dir string) error {
	_, err := fsys.Stat(fsys.PathJoin(dir, markFile))
	switch {
	case err == nil:
		return Halted(fsys, dir)
	case errors.Is(err, fs.ErrNotExist):
		return nil
	}
	return err
}
