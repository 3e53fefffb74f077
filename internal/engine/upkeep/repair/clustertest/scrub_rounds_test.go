//go:build integration

package clustertest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

func (d *repairCluster) restart(id raftlog.NodeID, interval time.Duration, rate int64) {
	d.stopCleanly(id)
	d.startScrubbing(id, interval, rate)
}

// stopCleanly stops a node after a checkpoint, so that its start does not rewrite the log.
func (d *repairCluster) stopCleanly(id raftlog.NodeID) {
	require.NoError(d.T, d.Node(id).Host.Close(d.T.Context()))
	d.Crash(id, simfs.Kill)
}

func (d *repairCluster) startScrubbing(id raftlog.NodeID, interval time.Duration, rate int64) {
	d.Config = func(cfg *topic.Config) {
		cfg.VerifyInterval = interval
		cfg.VerifyBytesPerSecond = rate
	}
	d.Start(id)
}

// Property: S4
func TestTheAuditCoversTheNewestSegment(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		d := newRepairCluster(t, 11, 6) // the segment is larger than one request
		d.WaitCaughtUp()
		p := rig.NewProducer(t, d.Node(1), topic.ProducerConfig{})
		write := func() {
			_, err := p.Produce(t.Context(), "orders", topic.Record{Value: make([]byte, 100<<10)})
			require.NoError(t, err)
			rig.Pass(time.Second)
		}
		for range 12 {
			write()
		}
		want := d.content(1)
		newest := len(want) - 1
		require.Greater(t, len(want[newest]), 1<<20)

		d.forge(1, newest, 1)
		d.forge(2, newest, 2)
		rig.Pass(5 * time.Minute)
		require.ErrorContains(t, d.status(3).Damage, "no majority agrees")

		d.forge(1, newest, 1) // back
		rig.Pass(5 * time.Minute)
		for id := raftlog.NodeID(1); id <= 3; id++ {
			require.True(t, slices.Equal(want, d.content(id)), "node %v", id)
			require.NoError(t, d.status(id).Damage)
		}
		write()
		require.True(t, d.equal())
	})
}

// The log takes 128 s to read, and the node never scrubs for more than 70 s between its restarts.
func TestARoundOutlastsRestarts(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		d := newRepairCluster(t, 12, 8)
		d.stopCleanly(2)
		require.NoError(t, d.Disks[2].Remove("data/SCRUB")) // so that a round begins at the start
		d.startScrubbing(2, 24*time.Hour, 64<<10)
		d.forge(2, 0, 1) // only the digest from before the first restart shows this
		require.NoError(t, d.Disks[2].Flip(d.Segments(2)[3], 1<<20, 1))
		for range 3 {
			rig.Pass(130 * time.Second)
			d.restart(2, 24*time.Hour, 64<<10)
		}
		require.True(t, d.equal())

		rig.Pass(130 * time.Second)
		require.Less(t, d.Node(2).Topics.Stats().Verified, uint64(64<<10), "only the metadata log is due")
	})
}

func TestARestartKeepsDigestsAndDamage(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		d := newRepairCluster(t, 13, 1)
		d.WaitCaughtUp()
		rig.Pass(5 * time.Minute)

		// Node 1 is down until both have new digests. With an old one, it would outvote and repair the other.
		d.stopCleanly(1)
		d.forge(2, 0, 1)
		d.forge(3, 0, 2)
		d.restart(2, time.Minute, 1<<30)
		d.restart(3, time.Minute, 1<<30)
		rig.Pass(130 * time.Second)

		d.startScrubbing(1, 24*time.Hour, 1<<30) // it reads nothing again, and still has a vote
		rig.Pass(130 * time.Second)
		require.ErrorContains(t, d.status(2).Damage, "no majority agrees")

		d.restart(2, 24*time.Hour, 1<<30)
		rig.Pass(70 * time.Second)
		require.ErrorContains(t, d.status(2).Damage, "no majority agrees")
	})
}
