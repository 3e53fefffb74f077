package raftlog_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

func bytesSent(s raftlog.Stats) uint64 { return s.BytesSent }

// The sizes are 1/64 of the defaults, so the backlog stands for 24 MiB.
const (
	resendGroups  = 8
	resendEntry   = 8 << 10
	resendBacklog = 384 << 10
)

// withLaggingNode runs f with a node that leads nothing and has missed resendBacklog bytes.
// It stays cut off until f connects it.
func withLaggingNode(t *testing.T, pings bool, f func(c *cluster, lagging *node)) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1, 3, resendGroups+1)
		c.groups = c.groups[1:]
		c.config = func(cfg *raftlog.Config) {
			cfg.Sleep = func() bool { return pings }
			cfg.MaxMessageBytes, cfg.MaxInflightBytes, cfg.MaxCatchUpBytes = resendEntry, 128<<10, 256<<10
			cfg.KeepBytes, cfg.MaxUnwrittenBytes = 1<<10, 2*resendEntry
		}
		defer c.stopAll()
		c.startAll()
		lagging := c.nodes[2]
		c.net.isolate(lagging.id, true)
		c.within(time.Minute, "leaders", c.ledBy(c.without(lagging)))
		for _, g := range c.groups {
			for range resendBacklog / resendGroups / resendEntry {
				c.mustPropose(g, strings.Repeat("x", resendEntry))
			}
		}
		f(c, lagging)
	})
}

// sentIn returns the bytes that all nodes send in d.
func (c *cluster) sentIn(d time.Duration) int {
	before := c.total(bytesSent)
	virtual.Sleep(d)
	n := int(c.total(bytesSent) - before)
	c.t.Logf("%d KiB in %v", n>>10, d)
	return n
}

func (c *cluster) catchesUpWithin(limit time.Duration, n *node) {
	c.t.Helper()
	c.within(limit, "the follower catches up", func() bool {
		for _, g := range c.groups {
			if n.group(g).Status().Applied < c.leader(g).group(g).Status().Commit {
				return false
			}
		}
		return true
	})
}

func TestLeaderBacksOff(t *testing.T) {
	longtest.SkipSlow(t)
	const round = resendGroups * resendEntry // one message per group
	// An append is repeated after 0, 2, 4, 8, 16, 32 and then every 40 ticks, so it is sent at most
	// 10 times in the first 10 s, which are 200 ticks, and 5 times in the next. Heartbeats and
	// headers add under 2 rounds.
	const first, later = (10 + 2) * round, (5 + 2) * round
	full := &raftlog.DiskFullError{Left: 1 << 20, Reserve: 64 << 20}

	t.Run("full disk", func(t *testing.T) {
		withLaggingNode(t, true, func(c *cluster, n *node) {
			n.host.SetDiskFull(full)
			c.net.isolate(n.id, false)
			require.Less(c.t, c.sentIn(10*time.Second), resendBacklog)
			require.Less(c.t, c.sentIn(10*time.Second), round, "only heartbeats")
			n.host.SetDiskFull(nil)
			c.catchesUpWithin(time.Second, n)
		})
	})
	// Entries may take half of what is left above three eighths of the reserve. Heartbeats add
	// under a round in 10 s.
	t.Run("space for less than an entry", func(t *testing.T) {
		withLaggingNode(t, true, func(c *cluster, n *node) {
			n.host.SetDiskFull(&raftlog.DiskFullError{Left: 12<<10 + 2*(resendEntry*3/4), Reserve: 32 << 10})
			virtual.Sleep(2 * election) // the earlier pings are forgotten
			c.net.isolate(n.id, false)
			require.Less(c.t, c.sentIn(10*time.Second), round, "only heartbeats")
			n.host.SetDiskFull(nil)
			c.catchesUpWithin(time.Second, n)
		})
	})
	t.Run("space for a few entries", func(t *testing.T) {
		withLaggingNode(t, true, func(c *cluster, n *node) {
			const room = 2 * resendEntry
			n.host.SetDiskFull(&raftlog.DiskFullError{Left: 384<<10 + 2*room, Reserve: 1 << 20})
			virtual.Sleep(2 * election)
			c.net.isolate(n.id, false)
			// Each of the two other nodes may fill the room, and again after a ping that crossed those appends.
			require.Less(c.t, c.sentIn(10*time.Second), 4*room+round)
			n.host.SetDiskFull(nil)
			c.catchesUpWithin(time.Second, n)
		})
	})
	t.Run("full disk that pings do not report", func(t *testing.T) {
		withLaggingNode(t, false, func(c *cluster, n *node) {
			n.host.SetDiskFull(full)
			c.net.isolate(n.id, false)
			// The leaders stream the backlog, at most once, before they learn that it is dropped.
			require.Less(c.t, c.sentIn(10*time.Second), resendBacklog+first)
			require.Less(c.t, c.sentIn(10*time.Second), later)
			n.host.SetDiskFull(nil)
			c.catchesUpWithin(3*time.Second, n)
		})
	})
	t.Run("stalled disk", func(t *testing.T) {
		withLaggingNode(t, true, func(c *cluster, n *node) {
			c.net.isolate(n.id, false)
			c.catchesUpWithin(5*time.Second, n)
			// Its vote is now needed, so the leaders keep the entries in memory.
			release := stallSyncs(n)
			defer release()
			for _, g := range c.groups {
				leader := c.leader(g)
				for _, other := range c.without(leader) {
					if other != n {
						require.NoError(c.t, other.host.CloseGroup(c.t.Context(), replicaOf(g, other.id)))
					}
				}
			}
			c.net.isolate(n.id, true)
			for _, g := range c.groups {
				c.leader(g).group(g).Propose(make([]byte, resendEntry), func(raftlog.Proposal) {})
			}
			virtual.Sleep(tick)
			c.net.isolate(n.id, false)
			require.Less(c.t, c.sentIn(10*time.Second), first)
			release()
			c.within(4*time.Second, "commits", func() bool {
				s := c.leader(c.groups[0]).group(c.groups[0]).Status()
				return s.Commit == s.Last
			})
		})
	})
	t.Run("stuck state machine", func(t *testing.T) {
		withLaggingNode(t, true, func(c *cluster, n *node) {
			gate := make(chan struct{})
			for _, l := range n.ledgers {
				l.blockApply(gate)
			}
			c.net.isolate(n.id, false)
			c.sentIn(10 * time.Second)
			sent := c.sentIn(10 * time.Second)
			close(gate)
			require.Less(c.t, sent, 7*round)
			c.catchesUpWithin(5*time.Second, n)
		})
	})
}

// Pings report no space for the metadata group, so the follower's heartbeat responses must end the backoff.
func TestBackoffEndsWhenTheFollowerRecovers(t *testing.T) {
	withLaggingNode(t, false, func(c *cluster, n *node) {
		n.host.SetDiskFull(&raftlog.DiskFullError{Left: 1 << 20, Reserve: 64 << 20})
		c.net.isolate(n.id, false)
		virtual.Sleep(3700 * time.Millisecond) // early in the first pause of 40 ticks
		n.host.SetDiskFull(nil)
		c.catchesUpWithin(time.Second, n)
	})
}
