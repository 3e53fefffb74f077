package metastore

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/raftlog"
)

// parseDiskFull recovers a remote leader's *DiskFullError from its text, or
// returns nil. The error has no code on the wire: nodes of the first release
// would take a new code for an unknown outcome.
func parseDiskFull(text string) *raftlog.DiskFullError {
	const format = "raftlog: the disk is full: %d bytes are left, fewer than the reserve of %d"
	var full raftlog.DiskFullError
	if _, err := fmt.Sscanf(text, format, &full.Left, &full.Reserve); err != nil {
		return nil
	}
	return &full
}

func isDiskFull(err error) bool { return errors.As(err, new(*raftlog.DiskFullError)) }
