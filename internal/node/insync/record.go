package insync

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/pebbledb"
	"github.com/stelelog/stele/raftlog"
)

// A Record remembers that a disposable member has been in sync, as an empty file with its ID in the name.
//
// It is only a hint, so errors are ignored: without the file, the member takes the stricter test again.
type Record struct {
	FS  vfs.FS
	Dir string
}

func (r Record) path(node raftlog.NodeID) string {
	return r.FS.PathJoin(r.Dir, fmt.Sprintf("IN-SYNC.%d", uint64(node)))
}

// Has reports whether the member has been in sync.
func (r Record) Has(node raftlog.NodeID) bool {
	_, err := r.FS.Stat(r.path(node))
	return err == nil
}

func (r Record) add(node raftlog.NodeID) {
	if file, err := r.FS.Create(r.path(node), vfs.WriteCategoryUnspecified); err == nil {
		_ = file.Close()
		_ = pebbledb.SyncDir(r.FS, r.Dir)
	}
}
