package raftlog

import (
	"slices"

	"go.etcd.io/raft/v3"
)

// voteGraceFactor is how many ticks a replica waits for the votes of others for each
// tick by which its own was late. A vote can wait for two journal rounds.
const voteGraceFactor = 3

// voteDelay extends the election timeout when votes are slow to sync. An election
// needs a sync on the candidate and then one on a voter. If the two took longer than
// the timeout, every election would be abandoned before it could finish.
type voteDelay struct {
	syncing int // ticks for which a vote has been waiting for the journal
	grace   int // ticks still to skip
}

// skipTick reports whether the election timer pauses for this tick.
func (d *voteDelay) skipTick(c *Core) bool {
	if c.soft.Lead != raft.None || c.disk == DiskStalled {
		*d = voteDelay{}
		return false
	}
	if slices.ContainsFunc(c.pending, func(p pendingAppend) bool { return p.vote }) {
		d.syncing++
		late := max(0, d.syncing-c.opts.HeartbeatTicks)
		d.grace = voteGraceFactor * late
		return late > 0
	}
	d.syncing = 0
	if d.grace == 0 || c.soft.RaftState != raft.StateCandidate {
		return false
	}
	d.grace--
	return true
}
