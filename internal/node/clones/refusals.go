package clones

import (
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/fsync"
)

// refusalsFile exists while a node has been refused as a clone, and not admitted since. Only its size counts, which is
// one byte for each refusal.
//
// Errors are ignored, because a running process keeps its own count, and must halt on a failing disk too.
const refusalsFile = "REFUSED"

func loadRefusals(fsys vfs.FS, dir string) int {
	info, err := fsys.Stat(fsys.PathJoin(dir, refusalsFile))
	if err != nil {
		return 0
	}
	return int(min(info.Size(), patience))
}

func saveRefusals(fsys vfs.FS, dir string, refusals int) {
	_ = fsync.ReplaceFile(fsys, fsys.PathJoin(dir, refusalsFile), make([]byte, refusals))
}

func forgetRefusals(fsys vfs.FS, dir string) {
	if fsys.Remove(fsys.PathJoin(dir, refusalsFile)) == nil {
		_ = fsync.Dir(fsys, dir)
	}
}
