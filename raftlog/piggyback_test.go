package raftlog_test

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

const (
	writePause = 40 * time.Millisecond
	// promptly covers a few round trips of the test network, and is much less than a tick.
	promptly = 8 * time.Millisecond
)

// writeAll proposes an entry to every group, waits promptly, calls each if it is not nil, and
// waits for the rest of writePause.
func (c *sleepCluster) writeAll(rounds int, each func()) {
	for range rounds {
		for _, g := range c.groups {
			c.leader(g).group(g).Propose([]byte("a"), func(raftlog.Proposal) {})
		}
		virtual.Sleep(promptly)
		if each != nil {
			each()
		}
		virtual.Sleep(writePause - promptly)
	}
}

func (c *sleepCluster) lags(n *node, g raftlog.GroupID) bool {
	return n.ledgers[g].publishedIndex() < c.leader(g).ledgers[g].publishedIndex()
}

// dropAppends makes the nodes drop entries and their acknowledgements while drop is true.
func (c *sleepCluster) dropAppends(drop func(from, to raftlog.NodeID) bool) {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	c.net.dropAppend = drop
}

func TestAppendsCarryCommitsAndReplaceHeartbeats(t *testing.T) {
	withSleepingGroups(t, 66, func(t *testing.T, c *sleepCluster) {
		const rounds = 12
		elections := c.total(electionsWon)
		c.writeAll(5, nil)
		before := c.total(messagesSent)
		c.writeAll(rounds, nil)
		perEntry := float64(c.total(messagesSent)-before) / float64(rounds*len(c.groups))
		t.Logf("%.2f messages per entry", perEntry)
		require.Less(t, perEntry, 4.3, "an append and a response for each follower")

		g := c.groups[0]
		read, unread := c.without(c.leader(g))[0], c.without(c.leader(g))[1]
		c.writeAll(1, func() {
			require.True(t, c.lags(read, g))
			read.group(g).ExpectCommit()
			virtual.Sleep(promptly)
			require.False(t, c.lags(read, g), "a new reader gets the withheld commit")
		})
		c.writeAll(2, func() {
			require.False(t, c.lags(read, g), "a reader between two waits still counts")
			require.True(t, c.lags(unread, g))
		})
		c.writeAll(1, func() {
			began := time.Now()
			_, err := unread.group(g).ReadIndex(t.Context())
			require.NoError(t, err)
			require.Less(t, time.Since(began), promptly)
		})

		c.writeAll(1, func() {
			g := c.groups[1]
			unread := c.without(c.leader(g))[0]
			require.True(t, c.lags(unread, g))
			c.dropAppends(func(_, to raftlog.NodeID) bool { return to == unread.id })
			defer c.dropAppends(nil)

			began := time.Now()
			_, err := unread.group(g).ReadIndex(t.Context())
			require.NoError(t, err)
			require.Less(t, time.Since(began), promptly, "a read needs no append to learn of a commit")
		})

		c.writeAll(1, nil)
		virtual.Sleep(2*tick + promptly - writePause)
		for _, g := range c.groups {
			for _, n := range c.nodes {
				require.False(t, c.lags(n, g), "the last commit takes a heartbeat interval at most")
			}
		}

		// Appends that do not arrive replace no heartbeat.
		c.writeAll(2, nil)
		deaf := c.nodes[0]
		c.dropAppends(func(_, to raftlog.NodeID) bool { return to == deaf.id })
		for range electionTicks {
			for _, g := range c.groups {
				if leader := c.leader(g); leader != deaf {
					leader.group(g).Propose([]byte("a"), func(raftlog.Proposal) {})
				}
				require.LessOrEqual(t, deaf.group(g).Status().SinceLeader, electionTicks/2+1)
			}
			virtual.Sleep(tick)
		}
		c.dropAppends(nil)
		c.awaitSleep()
		require.Equal(t, elections, c.total(electionsWon))
	})
}

func TestCommitGetsNoResponse(t *testing.T) {
	withSleepingGroups(t, 1, func(t *testing.T, c *sleepCluster) {
		const g = 2
		leader := c.leader(g)
		follower := c.without(leader)[0]
		virtual.Sleep(3*tick/2 - time.Duration(time.Now().UnixNano())%tick) // no tick, so no heartbeat, is near
		before := c.total(messagesSent)
		c.writeAll(1, func() {
			require.False(t, c.lags(follower, g))
			require.EqualValues(t, 6, c.total(messagesSent)-before, "an append, its response and a commit for each follower")
		})

		var lost atomic.Bool
		c.dropAppends(func(from, _ raftlog.NodeID) bool { return from == follower.id && !lost.Swap(true) })
		p := c.mustPropose(g, "b")
		c.within(election, "a lost response is repeated", func() bool {
			return leader.group(g).Status().Progress[follower.id-1].Match == p.Index
		})
		require.True(t, lost.Load())
	})
}

func TestCrowdedHostUnderRandomFaults(t *testing.T) {
	longtest.Skip(t)
	for seed := range uint64(3) {
		withSleepingGroups(t, 66, func(t *testing.T, c *sleepCluster) {
			rng := rand.New(rand.NewPCG(seed, 29))
			for range 20 {
				c.randomStep(rng)
				for range rng.IntN(20) {
					for _, g := range c.groups {
						for _, n := range c.nodes {
							if n.group(g).Status().Role.IsLeader() {
								n.group(g).Propose(fmt.Append(nil, rng.Int()), func(raftlog.Proposal) {})
							} else if rng.IntN(200) == 0 {
								n.group(g).ExpectCommit()
							}
						}
					}
					virtual.Sleep(writePause)
				}
			}
			c.cutOneWay(c.nodes, c.nodes, false)
			c.setLatency(time.Millisecond)
			virtual.Sleep(4 * election)
			c.awaitSleep()
			for _, g := range c.groups {
				for _, n := range c.nodes {
					require.False(t, c.lags(n, g))
				}
				c.settle(g)
			}
		})
	}
}
