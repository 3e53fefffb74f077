package raftlog_test

import (
	"encoding/binary"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// syncedEnd returns the generation and the offset in the file SYNCED of n on disk.
func syncedEnd(t *testing.T, n *node, disk *simfs.FS) []uint64 {
	f, err := disk.Open(n.store.Dir() + "/SYNCED")
	require.NoError(t, err)
	defer f.Close()
	b, err := io.ReadAll(f)
	require.NoError(t, err)
	return []uint64{binary.LittleEndian.Uint64(b[8:]), binary.LittleEndian.Uint64(b[24:])}
}

// After a power loss, SYNCED covers all but about a second of continuous writes,
// and all writes if the journal had been idle for a few ticks.
func TestSyncedEndIsDurable(t *testing.T) {
	for name, wait := range map[string]func(c *cluster){
		"busy": func(c *cluster) {
			for end := time.Now().Add(time.Second + 2*tick); time.Now().Before(end); virtual.Sleep(tick) {
				c.mustPropose(1, "more")
			}
		},
		"idle": func(*cluster) { virtual.Sleep(6 * tick) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newCluster(t, 1, 1, 1)
				defer c.stopAll()
				c.startAll()
				n := c.nodes[0]
				for range 3 {
					c.mustPropose(1, "record")
					c.mustPropose(1, "record")
					written := syncedEnd(t, n, n.disk)
					wait(c)
					durable := syncedEnd(t, n, n.disk.Image(simfs.Strict))
					require.GreaterOrEqual(t, slices.Compare(durable, written), 0, "%v is durable, %v was written", durable, written)
				}
			})
		})
	}
}
