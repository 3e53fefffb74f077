package raftlog_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

// readSoon calls ReadIndex on another goroutine. It delivers 0 for an error.
func readSoon(ctx context.Context, n *node) <-chan raftlog.Index {
	index := make(chan raftlog.Index, 1)
	go func() {
		at, _ := n.group(1).ReadIndex(ctx)
		index <- at
	}()
	virtual.Sleep(time.Microsecond)
	return index
}

// Property: R25
func TestAReaderJoinsNoRoundThatHasBegun(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.mustPropose(1, "before")
		follower := c.nodes[int(c.leader(1).id)%3]
		c.settle(1)
		gate := make(chan struct{})
		follower.ledgers[1].blockApply(gate)
		first := c.mustPropose(1, "first")
		early := readSoon(t.Context(), follower)

		// The leader has the request after 1 ms, and its response takes long.
		c.net.mu.Lock()
		c.net.latency = 10 * time.Millisecond
		c.net.mu.Unlock()
		virtual.Sleep(2 * time.Millisecond)
		c.net.mu.Lock()
		c.net.latency = time.Millisecond
		c.net.mu.Unlock()
		second := c.mustPropose(1, "second")
		late := readSoon(t.Context(), follower)
		assert.Empty(t, early)
		close(gate)
		require.GreaterOrEqual(t, <-early, first.Index)
		require.GreaterOrEqual(t, <-late, second.Index)
	})
}

func TestOtherReadersDelayNoReader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		last := c.mustPropose(1, "write")
		leader := c.leader(1)
		c.settle(1)

		// One caller of a shared round gives up.
		ctx, cancel := context.WithCancel(t.Context())
		began := time.Now()
		ahead, leaves, stays := readSoon(ctx, leader), readSoon(ctx, leader), readSoon(t.Context(), leader)
		cancel()
		require.Zero(t, <-ahead+<-leaves)
		require.GreaterOrEqual(t, <-stays, last.Index)
		require.Less(t, time.Since(began), 5*time.Millisecond, "two round trips")

		// A read without a leader does not postpone the failure of later ones.
		follower := c.nodes[int(leader.id)%3]
		c.net.isolate(follower.id, true)
		began = time.Now()
		first, second := readSoon(t.Context(), follower), readSoon(t.Context(), follower)
		require.Zero(t, <-first+<-second)
		require.Less(t, time.Since(began), 5*election)
	})
}
