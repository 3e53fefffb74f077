//go:build integration

package killtest

import (
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestStateUnderKillsAndPauses(t *testing.T) {
	longtest.Skip(t)
	c := newCluster(t)
	c.start(0, 1, 2)
	c.awaitTrim(0)

	// Each node dies in turn, and so does each leader. It returns behind the start of the logs.
	for i := range c.nodes {
		c.kill(i)
		c.awaitTrim((i + 1) % len(c.nodes))
		c.start(i)
		for _, topic := range []string{memoryTopic, durableTopic} {
			var restores int64
			require.NoError(t, c.call(i, "Restores", topic, &restores))
			require.Positive(t, restores, "snapshots of %s that node %d restored", topic, i)
		}
		c.readAll(i)
	}
	c.awaitTrim(0) // the last one no longer holds the logs

	for _, nodes := range [][]int{{0, 1, 2}, {0, 1}, {0, 1, 2}} {
		c.kill(nodes...)
		c.start(nodes...)
		for _, i := range nodes {
			require.True(t, c.nodes[i].resumed, "the durable machine of node %d has a position", i)
			c.readAll(i)
		}
	}

	old := c.awaitHolder()
	c.kill(old.node)
	c.awaitSuccessor(old)
	c.start(old.node)

	old = c.awaitHolder()
	require.NoError(t, c.call(old.node, "Cut", true, new(bool)))
	c.awaitSuccessor(old)
	c.awaitLoss(old)
	require.NoError(t, c.call(old.node, "Cut", false, new(bool)))
	c.readAll(old.node)

	old = c.awaitHolder()
	paused := c.nodes[old.node]
	require.NoError(t, paused.Signal(syscall.SIGSTOP))
	time.Sleep(ttl + ttl/4)
	c.awaitSuccessor(old)
	require.NoError(t, paused.Signal(syscall.SIGCONT))
	c.awaitLoss(old)

	c.awaitTrim(old.node)
	for i := range c.nodes {
		c.readAll(i)
	}
	c.kill(0, 1, 2)
	c.history.check(t)
	c.checkLease(keptLease)
	c.checkLease(passedLease)
}

// awaitTrim waits until each log has a new snapshot, and has been trimmed past its present end.
func (c *cluster) awaitTrim(via int) {
	const commands, snapshots = 0, 1
	const hold = 5 * time.Minute // of a node that was killed while it caught up
	before := map[string][]stele.OffsetRange{}
	for _, topic := range registerTopics {
		c.await(topic+" is available", func() bool {
			var offsets []stele.OffsetRange
			err := c.call(via, "Offsets", topic, &offsets)
			before[topic] = offsets
			return err == nil
		})
	}
	for topic, old := range before {
		c.awaitFor(patience+hold, topic+" is trimmed", func() bool {
			var now []stele.OffsetRange
			return c.call(via, "Offsets", topic, &now) == nil &&
				now[snapshots].End > old[snapshots].End && now[commands].Start > old[commands].End
		})
	}
}

// readAll adds a read of every register through a node to the history.
func (c *cluster) readAll(via int) {
	for _, topic := range registerTopics {
		for i := range registers {
			c.await(topic+" can be read", func() bool {
				a, err := c.history.perform(c.nodes[via], Access{Topic: topic, Key: key(i)})
				require.NoError(c.t, err)
				return a.Saw
			})
		}
	}
}
