//go:build integration

package main

import (
	"io"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// The README quotes the middle of this test.
func TestREADME(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		check := func(err error) {
			t.Helper()
			require.NoError(t, err)
		}
		h := newHost(io.Discard, t.TempDir())
		defer h.abort()
		check(h.bootstrap(ctx))
		dir := t.TempDir()
		network := h.network.Transport("d")
		logs := slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError})

		node, err := stele.Open(ctx, stele.Config{Cluster: "shop", Name: "d", Dir: dir, Transport: network, Join: []string{"a", "b"}, LogHandler: logs})
		check(err)
		defer shutDown(node)        // calls node.Shutdown with a fresh deadline
		check(node.WaitReady(ctx))  // joined as a learner, and node.AppliedCaughtUp() is true
		check(node.WaitInSync(ctx)) // promoted to voter
		leaving, err := node.Decommission(ctx, "c", stele.DecommissionOptions{})
		check(err)
		check(leaving.Wait(ctx))          // c's replicas have moved, and its directory can never return
		kept, err := node.Quarantine(ctx) // data that d keeps but does not serve
		check(err)

		require.Empty(t, kept)
		require.True(t, node.AppliedCaughtUp())
		var seats []string
		for _, m := range node.Members() {
			seats = append(seats, m.Name+" "+m.Seat.String())
		}
		require.ElementsMatch(t, []string{"a voter", "b voter", "d voter"}, seats)
	})
}
