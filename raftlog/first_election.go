package raftlog

import "math/bits"

// CampaignFirst makes the replica of a new group seek election now, instead of after a
// random timeout. Call it on one replica of the group, which then normally becomes its
// first leader. It does nothing once the group has had an election. It does not block,
// and is safe for concurrent use.
func (g *Group) CampaignFirst() {
	l := g.host.loop
	g.host.mailbox.post(func(in *inbox) {
		in.calls = append(in.calls, func() {
			if g.loop.open(l) {
				g.loop.campaignsFirst = true
				l.campaignFirst(g)
			}
		})
	})
}

// repeatFirstCampaign is called on each tick of an awake group. The other replicas may
// not have been open yet, so it tries again at ticks 1, 2, 4 and so on.
func (l *loop) repeatFirstCampaign(g *Group) {
	if g.loop.campaignsFirst && bits.OnesCount(uint(g.loop.core.ticks)) == 1 {
		l.campaignFirst(g)
	}
}

func (l *loop) campaignFirst(g *Group) {
	l.lookNow(g)
	core := g.loop.core
	if core.last != creationIndex || core.hard.Vote != 0 || core.ticks >= l.h.cfg.ElectionTicks {
		g.loop.campaignsFirst = false
		return
	}
	core.campaignIn(core.hard.Term)
	l.touch(g)
}
