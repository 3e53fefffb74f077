package raftlog

// A leader whose followers respond to heartbeats but cannot store entries remains leader and
// commits nothing. Its proposals would fill MaxUncommittedBytesPerNode, which all groups need. So
// they stop counting against that limit, as they would if the leader stepped down, and the group
// takes no more until they are committed.

// stuckElections is how many election timeouts without a commit make a group stuck.
const stuckElections = 3

// commitWatch finds out whether a leader is stuck.
type commitWatch struct {
	commit Index
	ticks  int // for which the leader has had uncommitted entries and the same commit index

	// The leader of term is stuck while its commit index is below until.
	term  Term
	until Index

	// For resignIfStalled.
	timeout      int // ticks
	resignations int // recent ones
	resignedAt   int // tick of the last
}

// watchCommits is called for each tick of g.
func (l *loop) watchCommits(g *Group) {
	w := &g.loop.commitWatch
	core := g.loop.core
	leads := core.isLeader() && core.failed == nil
	if leads {
		l.watchFollowers(g)
	}

	waiting := leads && core.last > w.commit
	if !waiting || w.commit != core.hard.Commit {
		w.commit = core.hard.Commit
		w.ticks = 0
		return
	}

	w.ticks++
	l.resignIfStalled(g)

	holdsProposals := len(g.loop.proposals) > 0 && g.id != MetadataGroup
	if !holdsProposals || w.ticks < stuckElections*core.opts.ElectionTicks || g.loop.isStuck() {
		return
	}

	w.term = core.hard.Term
	w.until = core.last
	for _, p := range g.loop.proposals {
		if !p.stuck {
			p.stuck = true
			l.h.stats.stuck.Add(p.size)
		}
	}
}

func (g *groupLoop) isStuck() bool {
	return g.core.isLeader() && g.commitWatch.term == g.core.hard.Term && g.core.hard.Commit < g.commitWatch.until
}
