package raftlog_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

// OnTurn callbacks run before the proposals of their turn, unless they exceed the time limit.
func TestOnTurn(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 1)
		defer c.stopAll()
		g := c.nodes[0].groups[1]
		notified := make(chan string, 10)
		tell := func(what string) func() { return func() { notified <- what } }
		held, release := make(chan struct{}), make(chan struct{})
		require.True(t, g.OnTurn(func() { close(held); <-release }))
		<-held
		propose := func() {
			g.Propose(nil, func(p raftlog.Proposal) { notified <- p.Err.Error() }) // rejected as soon as the loop sees it
		}
		require.True(t, g.OnTurn(propose))
		require.True(t, g.OnTurn(tell("second")))
		close(release)
		require.Equal(t, "second", <-notified)
		require.Contains(t, <-notified, raftlog.ErrEmptyProposal.Error())

		require.True(t, g.OnTurn(func() {
			require.True(t, g.OnTurn(propose))
			require.True(t, g.OnTurn(func() { <-time.After(time.Second) }))
			require.True(t, g.OnTurn(tell("fourth")))
		}))
		require.Contains(t, <-notified, raftlog.ErrEmptyProposal.Error())
		require.Equal(t, "fourth", <-notified)
		require.Empty(t, notified)
	})
}

// An accepted callback runs exactly once, however the host stops.
//
// Property: P9
func TestOnTurnDuringShutdown(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 1)
		defer c.stopAll()
		n := c.nodes[0]
		g := n.groups[1]
		held, release := make(chan struct{}), make(chan struct{})
		require.True(t, g.OnTurn(func() { close(held); <-release }))
		<-held
		called, ended := make(chan error, 30), make(chan error, 30)
		for range 10 {
			require.True(t, g.OnTurn(func() {
				called <- nil
				g.Propose([]byte("x"), func(p raftlog.Proposal) { ended <- p.Err })
				<-time.After(time.Second) // only one of these fits in a turn
			}))
		}
		closed := make(chan struct{})
		go func() { n.host.Abort(); close(closed) }()
		close(release)
		<-closed
		for range 10 {
			require.NoError(t, <-called)
			if err := <-ended; err != nil {
				c.outcome(err)
			}
		}
		require.Empty(t, called)
		require.False(t, g.OnTurn(func() { t.Error("called") }))
	})
}

// A panic in a callback fails only its group.
//
// Property: L1
func TestOnTurnPanics(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 2)
		defer c.stopAll()
		n := c.nodes[0]
		done := make(chan struct{})
		require.True(t, n.groups[1].OnTurn(func() { panic("a bug") }))
		require.True(t, n.groups[2].OnTurn(func() { close(done) }))
		<-done
		c.mustPropose(2, "x")
		require.Equal(t, raftlog.RoleResigned, n.groups[1].Status().Role)
		require.NoError(t, n.host.Failed())
	})
}
