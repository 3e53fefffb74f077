package raftlog_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

func TestRemovalEndsConfirmedRead(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.must(1, "first")
		follower := c.nodes[0]
		if follower == c.leader(1) {
			follower = c.nodes[1]
		}
		gate, machine := make(chan struct{}), follower.ledgers[1]
		defer close(gate)
		machine.mu.Lock()
		machine.gate = gate
		machine.mu.Unlock()
		c.must(1, "second")

		time.AfterFunc(time.Second, follower.host.Retire)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err := follower.group(1).ReadIndex(ctx)
		require.ErrorIs(t, err, raftlog.ErrRemoved)
	})
}
