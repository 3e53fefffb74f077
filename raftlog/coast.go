package raftlog

import (
	"slices"

	"go.etcd.io/raft/v3"
)

// With thousands of active groups, ticks and heartbeats take a large share of the CPU.
// Healthy groups on such a host coast. A follower defers its ticks, and the next message
// from its leader cancels them. A leader sends fewer heartbeats. Raft is given the
// deferred ticks before any of them could matter, so timeouts keep their length.

// crowdedGroups is the number of awake groups above which a host lets them coast.
const crowdedGroups = 64

// mayCoast reports whether g coasts in this tick.
func (l *loop) mayCoast(g *Group) bool {
	return l.links.enabled && len(l.awake) > crowdedGroups && g.id != MetadataGroup &&
		len(g.loop.transfers) == 0 && len(g.loop.lagging) == 0 && g.loop.core.mayCoast()
}

// coastTicks returns the heartbeat interval of a coasting leader.
func (o *CoreOptions) coastTicks() int {
	return max(o.HeartbeatTicks, min(o.ElectionTicks/2, 2*o.HeartbeatTicks+1))
}

// silence returns the ticks since the replica heard its leader or, on a leader, the
// least and most ticks since it heard each follower.
func (c *Core) silence() (shortest, longest int) {
	if !c.isLeader() {
		return c.ticks - c.leaderHeard, c.ticks - c.leaderHeard
	}
	shortest = c.ticks
	for _, p := range c.contacts.peers {
		shortest, longest = min(shortest, c.ticks-p.heard), max(longest, c.ticks-p.heard)
	}
	return shortest, longest
}

// mayCoast reports whether the replica is in contact with its group and has nothing in
// progress that needs raft's timers.
func (c *Core) mayCoast() bool {
	_, longest := c.silence()
	if c.failed != nil || c.removed || c.disk != DiskGood || c.soft.Lead == raft.None || c.reading() ||
		longest >= min(c.opts.coastTicks()+c.opts.HeartbeatTicks, c.opts.ElectionTicks-1) {
		return false
	}
	if !c.isLeader() {
		return c.taught
	}
	// A leader that has just woken does not know how far its followers' timers have run.
	woken := slices.ContainsFunc(c.contacts.peers, func(p contact) bool { return p.indirect })
	followers := len(c.conf.Voters) + len(c.conf.Learners) - 1
	return c.leaderActive() && !c.handingOver() && !isJoint(c.conf) && !c.confPending() && c.confSafe() &&
		len(c.contacts.peers) == followers && !woken
}

// coast replaces Tick, or tickPaused if paused is true, while mayCoast is true. If beat
// is true, a leader sends heartbeats.
func (c *Core) coast(beat, paused bool) {
	c.ticks++
	if !paused {
		c.deferredTicks++
	}
	if beat && c.isLeader() {
		c.tickRaft(c.opts.HeartbeatTicks)
		c.deferredTicks -= c.opts.HeartbeatTicks
	}
	c.afterTick()
}

// replayDeferredTicks gives raft the deferred ticks once the silence is about to reach
// an election timeout. Earlier, they would only cause a burst of heartbeats.
func (c *Core) replayDeferredTicks() {
	if c.deferredTicks <= 0 {
		return
	}
	if shortest, _ := c.silence(); shortest >= c.opts.ElectionTicks-1 {
		c.tickRaft(c.deferredTicks)
		c.deferredTicks = 0
	}
}

func (c *Core) tickRaft(n int) {
	c.guard("tick", func() error {
		for range n {
			c.node.Tick()
		}
		return nil
	})
}
