package raftlog

import (
	"cmp"
	"slices"
)

// reviewsPerTick limits how many leaders, and how many other replicas, react to link
// changes in one tick. Thousands of simultaneous elections would time each other out.
// A group that is used in the meantime wakes at once.
const reviewsPerTick = 256

// linkChanged schedules a review of each group that the events affect.
func (l *loop) linkChanged(k *link, events linkEvents) {
	for _, g := range l.groups {
		n := g.loop.sleep.nap
		depends := n != nil && slices.ContainsFunc(n.partners, func(p partner) bool { return p.link == k })
		switch {
		case g.id == MetadataGroup:
		case events&linkLost != 0:
			l.nodeLost(g, k.node)
		case depends && g.loop.sleep.lostTerm == 0:
			l.scheduleReview(g, 1)
		}
	}
	slices.SortStableFunc(l.reviews, func(a, b *Group) int { return cmp.Compare(a.loop.sleep.reviewAt, b.loop.sleep.reviewAt) })
}

// nodeLost also applies to awake groups: one that woke after the node fell silent
// has counted only part of the silence.
func (l *loop) nodeLost(g *Group, node NodeID) {
	l.lookNow(g)
	core, cfg := g.loop.core, &l.h.cfg
	switch leader := core.status.Leader; {
	case g.loop.leading:
		if !l.reachesQuorum(g) {
			l.scheduleReview(g, cfg.ElectionTicks/2+1)
		}
	case leader != 0 && g.node(leader) == node:
		core.dropLeader()
		l.mark(g)
		g.loop.sleep.lostTerm = core.hard.Term
		// The first voter waits until the others have noticed the loss too.
		rank := successionRank(g.id, core.conf.Voters, leader, g.replica)
		l.scheduleReview(g, cfg.HeartbeatTicks+rank*(cfg.ElectionTicks/2))
	}
}

func (l *loop) scheduleReview(g *Group, ticks int) {
	s, at := &g.loop.sleep, l.ticks+ticks
	if s.reviewAt == 0 {
		s.reviewAt = at
		l.reviews = append(l.reviews, g)
	}
	s.reviewAt = min(s.reviewAt, at)
}

// runReviews runs the reviews that are due. Those that find nothing to do count against
// the limit too, which keeps second-ranked voters behind the first-ranked ones.
func (l *loop) runReviews() {
	var leaders, others int
	l.reviews = slices.DeleteFunc(l.reviews, func(g *Group) bool {
		done := &others
		if g.loop.leading {
			done = &leaders
		}
		s := &g.loop.sleep
		if s.reviewAt > l.ticks || *done == reviewsPerTick {
			return false
		}
		*done++
		if g.loop.open(l) {
			l.review(g)
		}
		s.reviewAt, s.lostTerm = 0, 0
		return true
	})
}

func (l *loop) review(g *Group) {
	l.lookNow(g)
	l.touch(g)
	switch core := g.loop.core; {
	case !core.isLeader():
		core.campaignIn(g.loop.sleep.lostTerm)
	case !l.reachesQuorum(g) && !core.quorum(core.heardRecently):
		core.stepDown()
	}
}
