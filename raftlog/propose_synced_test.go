package raftlog_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

func TestProposeSyncedNeedsOnlyTheLocalJournal(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		before := c.must(1, "a").Index
		leader := c.leader(1)
		c.net.isolate(leader.id, true)
		synced, done := make(chan uint64, 2), make(chan raftlog.Proposal, 1)
		propose := func() raftlog.Outcome {
			leader.group(1).ProposeSynced([]byte("bcd"), func() { synced <- leader.host.Stats().RoundBytes }, func(p raftlog.Proposal) { done <- p })
			return raftlog.OutcomeOf((<-done).Err)
		}
		require.Equal(t, raftlog.OutcomeUnknown, propose())
		require.Equal(t, raftlog.OutcomeRetry, propose())
		require.Len(t, synced, 1)
		require.EqualValues(t, len("abcd"), <-synced)
		require.Equal(t, before, leader.group(1).Status().Applied)
	})
}
