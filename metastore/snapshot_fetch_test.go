package metastore_test

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// The sync of the log's reset reports an error, but the next Open finds the reset in the journal.
func TestSnapshotIsKeptIfTheResetMayBeDurable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newJoin(t, 4)
		c.fill(1, 10)

		var failed atomic.Bool
		disk := c.disks[4]
		disk.SetHook(func(op simfs.Op) error {
			if op.Kind != simfs.OpSync || !strings.HasSuffix(op.Path, ".journal") {
				return nil
			}
			off, err := storage.ReadOffline(disk.Image(simfs.Kill), "data")
			if err != nil || len(off.Replicas) == 0 || off.Replicas[0].Log.Reset == 0 {
				return nil
			}
			failed.Store(true)
			return syscall.EIO
		})
		c.start(4)
		require.Eventually(t, failed.Load, time.Minute, 100*time.Millisecond)
		synctest.Wait()

		c.crash(4, simfs.Kill)
		c.disks[4] = disk.Image(simfs.Kill) // with what closing the database has written
		c.start(4)
		c.requireEqualTo(4, 1, 10)
	})
}
