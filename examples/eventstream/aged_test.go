//go:build integration

package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/aged"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

// An operator has given the topic a retention, and its oldest events are expiring.
func TestTheServiceStartsOnAnOldCluster(t *testing.T) {
	longtest.SkipSlow(t)

	virtual.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 3, func(cfg *stele.Config) { cfg.Tick = 0 })
		past := aged.Live(t, c, aged.Config{})
		nodes := startAll(t, c)
		require.NoError(t, nodes[0].append(t.Context(), "order", "first"))
		nodes[2].requireCount(t, "order", 1)

		// A new client is slow with its first event. It leaves when it has caught up.
		var cursor string
		caughtUp := time.Now().Add(10 * time.Second)
		require.NoError(t, nodes[2].follow(t.Context(), "", func(_ event, at string) bool {
			if cursor == "" {
				time.Sleep(8 * time.Second) // the server gives up after ten
			}
			cursor = at
			return time.Now().Before(caughtUp)
		}))

		c.Kill(2)
		require.NoError(t, nodes[0].append(t.Context(), "order", "second"))
		time.Sleep(15 * time.Second)
		c.Restart(2)
		restarted := start(t, c.Node(2)).awaitReady(t)

		restarted.requireCount(t, "order", 2)
		require.NoError(t, restarted.follow(t.Context(), cursor, func(e event, _ string) bool { return e.Text != "second" }))
		past.RequireExpiring()
	})
}
