package raftlog_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/storage"
)

// Its directory is empty already, so advice to empty it would not help.
func TestAWipedReplicaThatKeepsItsIDIsToldToTakeANewOne(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.mustPropose(1, "a")
		c.settle(1)

		wiped := c.follower(1)
		c.stop(wiped)
		wiped.disk = simfs.New(1)
		require.NoError(t, c.start(wiped))

		c.until("the host fails", func() bool { return wiped.host.Failed() != nil })
		require.ErrorAs(t, wiped.host.Failed(), new(*storage.HistoryError))
		require.ErrorContains(t, wiped.host.Failed(), "with new IDs")
	})
}
