//go:build integration

package clustertest

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// A corrupt or missing state snapshot, on a stopped or running node, is rebuilt from the log,
// or fetched from other replicas if the log is trimmed. It is identical on all replicas.
//
// Property: S4
func TestCorruptSnapshotIsRebuilt(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		d := newRepairCluster(t, 9, 5)
		d.closeAll() // checkpoint the applied state
		require.Len(t, d.Files(2, ".aux"), 1)
		newest := func(id raftlog.NodeID) string {
			files := d.Files(id, ".aux")
			return strings.Join(d.ReadFiles(id, files[max(len(files)-1, 0):]), "")
		}
		flip := func(path string) error { return d.Disks[2].Flip(path, 40, 3) }
		remove := func(path string) error { return d.Disks[2].Remove(path) }
		again := func(what string, spoil func(path string) error, end func()) {
			rig.Pass(time.Minute) // the checkpoint table now names it
			for _, path := range d.Files(2, ".aux") {
				require.NoError(t, spoil(path), what)
			}
			end()
			rig.Settle(t, what+": it is made again", func() bool { return newest(2) == newest(1) })
			rig.Settle(t, what+": the replica takes part", func() bool {
				return d.Node(2).Group(d.top.Incarnation, 0) != nil && d.status(2).Err == nil && d.equal()
			})
			require.Positive(t, d.Node(2).Topics.Stats().Repaired, what)
		}
		down := func() {
			d.StartAll()
			p := rig.NewProducer(t, d.Node(1), topic.ProducerConfig{})
			_, err := p.ProduceTo(t.Context(), "orders", 0, rig.Record("more"))
			require.NoError(t, err)
			require.NoError(t, p.Close(t.Context()))
		}
		d.OnFlow(func(_, _ raftlog.NodeID, _ []byte) error { return errors.New("the stream broke") })
		again("a bit of a node that is down", flip, down)
		d.closeAll()
		again("a file of a node that is down", remove, down)
		again("a bit of a node that runs", flip, func() { rig.Pass(6 * time.Minute) })
		d.OnFlow(nil)

		d.WaitCaughtUp()
		_, err := d.Node(1).Topics.SetRetention(t.Context(), "orders", metastore.Retention{Bytes: 2 << 20})
		require.NoError(t, err)
		rig.Settle(t, "the log begins later", func() bool {
			for id := raftlog.NodeID(1); id <= 3; id++ {
				if d.Node(id).Group(d.top.Incarnation, 0).Log().Start().Offset == 0 {
					return false
				}
			}
			return true
		})
		d.closeAll()
		down() // checkpoint this too
		for _, spoil := range []func(string) error{flip, remove} {
			d.closeAll()
			again("a log without its first entries", spoil, down)
		}
		again("a log that is open", remove, func() { rig.Pass(6 * time.Minute) })
	})
}

// closeAll shuts all nodes down gracefully.
func (d *repairCluster) closeAll() {
	for _, n := range d.Running() {
		for n.Group(d.top.Incarnation, 0) == nil {
			rig.Pass(100 * time.Millisecond)
		}
		_ = n.Host.Close(d.T.Context())
		d.Crash(n.ID, simfs.Kill)
	}
}
