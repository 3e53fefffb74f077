package raftlog

import (
	"cmp"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

// groupSleep is the loop's sleep state for one group. An idle group sleeps: it is not ticked and
// sends no heartbeats. The package documentation describes the protocol.
type groupSleep struct {
	period *sleepPeriod // nil while awake
	listed bool         // in loop.awake
	last   Index        // end of the log at the last tick
	quiet  int          // ticks since the log grew or the replica woke

	reviewAt int  // tick at which to re-evaluate the group after a link change, or 0
	lostTerm Term // term whose leader was lost; cleared at reviewAt
}

// sleepPeriod is one period in which an idle replica is not ticked. It is immutable.
type sleepPeriod struct {
	id       uint64 // chosen by the leader, so that a late wake record cannot end a later sleep
	began    int    // the last tick that the core counted
	partners []partner
}

// partner is a follower of a sleeping leader, or the leader of a sleeping follower.
type partner struct {
	replica ReplicaID
	link    *link
	session *session // in which the sleep began; nil if the link was down
}

// connected reports whether the connection in which the sleep began is still up, so that the
// other replica is asleep or its wake record will arrive.
func (p partner) connected() bool { return p.session != nil && p.session == p.link.session }

func (p partner) send(r sleepRecord) {
	if p.connected() {
		r.to = p.replica
		p.session.unsent = append(p.session.unsent, r)
	}
}

// trySleep is called on each tick of an awake group. If the replica is a leader that has been
// idle for half an election timeout, it puts the group to sleep, which stops its ticks and
// heartbeats.
func (l *loop) trySleep(g *Group) bool {
	s := &g.loop.sleep
	core := g.loop.core
	s.quiet++
	if s.last != core.last {
		s.last = core.last
		s.quiet = 0
	}

	if !l.links.enabled || g.id == MetadataGroup || s.quiet <= l.h.cfg.ElectionTicks/2 {
		return false
	}
	hasWork := len(g.loop.transfers) > 0 || len(g.loop.lagging) > 0 || g.loop.piggyback.withholds()
	linked := func(r ReplicaID) bool { return l.links.find(g.node(r)).up() }
	if hasWork || !core.leaderMaySleep(linked) {
		return false
	}

	l.lastSleepID++
	n := &sleepPeriod{id: l.lastSleepID, began: l.ticks - 1}
	for _, r := range slices.Concat(core.conf.Voters, core.conf.Learners) {
		if r == g.replica {
			continue
		}
		node := g.node(r)
		if node == 0 {
			return false
		}
		k := l.link(node)
		n.partners = append(n.partners, partner{r, k, k.session})
	}

	for _, p := range n.partners {
		p.send(sleepRecord{
			kind:     recordSleep,
			group:    g.id,
			from:     g.replica,
			periodID: n.id,
			term:     core.hard.Term,
			index:    core.last,
		})
	}
	l.sleep(g, n)
	return true
}

func (l *loop) sleep(g *Group, n *sleepPeriod) {
	g.loop.sleep.period = n
	for _, p := range n.partners {
		p.link.sleepers++
	}

	// A sleeping group gets no ticks, so its applied entries would never expire from memory.
	t := g.loop.core.tail
	t.evict(0, t.floor)

	l.publishStatus(g)
	l.h.stats.groupsAsleep.Add(1)
}

// wake resumes ticking g if it is asleep, and notifies its leader or followers.
func (l *loop) wake(g *Group) {
	s := &g.loop.sleep
	core := g.loop.core
	n := s.period
	if n == nil {
		return
	}

	s.period = nil
	s.quiet = 0
	core.ticks += l.ticks - n.began
	for _, p := range n.partners {
		if p.session != nil {
			core.heardWhileAsleep(p.replica, l.ticks-int(p.session.heard.Load()))
		}
	}

	l.exclusively(g, func() {
		for _, p := range n.partners {
			p.link.sleepers--
			p.send(sleepRecord{kind: recordWake, group: g.id, from: g.replica, periodID: n.id})
		}
		l.listAwake(g)
	})

	l.publishStatus(g)
	l.h.stats.groupsAsleep.Add(-1)
}

func (l *loop) listAwake(g *Group) {
	if s := &g.loop.sleep; !s.listed {
		s.listed = true
		l.awake = append(l.awake, g)
	}
}

// sleepsThrough reports whether g is asleep and can ignore m.
func (g *groupLoop) sleepsThrough(m *pb.Message) bool {
	n := g.sleep.period
	from := ReplicaID(m.GetFrom())
	switch {
	case n == nil:
		return false
	case len(m.GetContext()) > 0 && m.GetType() == pb.MsgHeartbeatResp: // a follower's read may wait for it
		return false
	case g.leading: // a response to the last heartbeat
		return m.GetType() == pb.MsgHeartbeatResp && Term(m.GetTerm()) == g.core.hard.Term &&
			slices.ContainsFunc(n.partners, func(p partner) bool { return p.replica == from && p.connected() })
	default: // raft ignores a pre-vote while it has a leader
		return m.GetType() == pb.MsgPreVote && n.partners[0].connected() && n.partners[0].replica != from
	}
}

func (l *loop) receiveSleepRecord(k *link, r sleepRecord) {
	g := l.byID[r.group]
	known := g != nil && g.replica == r.to && g.node(r.from) == k.node
	switch r.kind {
	case recordWake:
		if known && g.loop.sleep.period != nil && g.loop.sleep.period.id == r.periodID {
			l.wake(g)
		}
	case recordSleep:
		leader := partner{r.from, k, k.session}
		if known {
			l.wake(g)
			l.processIfDirty(g)
		}
		if known && g.loop.core.followerMaySleep(r.from, r.term, r.index) {
			l.sleep(g, &sleepPeriod{id: r.periodID, began: l.ticks, partners: []partner{leader}})
		} else {
			leader.send(sleepRecord{kind: recordWake, group: r.group, from: r.to, periodID: r.periodID})
		}
	}
}

// processIfDirty handles the effects of messages stepped earlier in this turn.
func (l *loop) processIfDirty(g *Group) {
	if g.loop.dirty {
		l.processEffects(g)
	}
}

// age advances a status published during the sleep to tick now. A ping from the node of the
// leader or of a follower counts as contact with that replica.
func (n *sleepPeriod) age(s *Status, now int) {
	slept := now - n.began
	older := func(since int) int {
		if since < 0 {
			return since
		}
		return since + slept
	}
	contact := func(since int, p partner) int {
		if p.session == nil {
			return older(since)
		}
		return max(0, min(since+slept, now-int(p.session.heard.Load())))
	}

	s.Progress = slices.Clone(s.Progress)
	for _, p := range n.partners {
		if !s.Role.IsLeader() {
			s.SinceLeader = contact(s.SinceLeader, p)
		} else if i := slices.IndexFunc(s.Progress, func(pr Progress) bool { return pr.Replica == p.replica }); i >= 0 {
			pr := &s.Progress[i]
			pr.SinceContact = contact(pr.SinceContact, p)
			pr.SinceCaughtUp = older(pr.SinceCaughtUp)
		}
	}
}

// reviewsPerTick limits how many leaders, and how many other replicas, react to lost or restored
// connections in one tick. Thousands of simultaneous elections would time each other out. A
// group that is used in the meantime wakes at once.
const reviewsPerTick = 256

// linkChanged schedules the re-evaluation of each group that a lost or restored connection
// affects. restarted is set if the node runs another process than before.
func (l *loop) linkChanged(k *link, events linkEvents, restarted bool) {
	for _, g := range l.groups {
		n := g.loop.sleep.period
		depends := n != nil && slices.ContainsFunc(n.partners, func(p partner) bool { return p.link == k })
		switch {
		case g.id == MetadataGroup && !restarted:
			// It never sleeps, so its own timer notices silence. But it would ignore the pre-votes that
			// follow a restart of its leader, until that timer ends.
		case events&linkLost != 0:
			l.nodeLost(g, k.node)
		case depends && g.loop.sleep.lostTerm == 0:
			l.scheduleReview(g, 1)
		}
	}

	slices.SortStableFunc(l.reviews, func(a, b *Group) int { return cmp.Compare(a.loop.sleep.reviewAt, b.loop.sleep.reviewAt) })
}

// nodeLost reacts to the loss of a node. It also applies to awake groups: one that woke after
// the node fell silent has counted only part of the silence.
func (l *loop) nodeLost(g *Group, node NodeID) {
	l.processIfDirty(g)
	core := g.loop.core
	cfg := &l.h.cfg
	switch leader := core.status.Leader; {
	case g.loop.leading:
		if !l.reachesQuorum(g) {
			l.scheduleReview(g, cfg.ElectionTicks/2+1)
		}
	case leader != 0 && g.node(leader) == node:
		core.dropLeader()
		l.mark(g)
		g.loop.sleep.lostTerm = core.hard.Term

		// The voter that campaigns first waits until the others have noticed the loss too.
		rank := successionRank(g.id, core.conf.Voters, leader, g.replica)
		l.scheduleReview(g, cfg.HeartbeatTicks+rank*(cfg.ElectionTicks/2))
	}
}

func (l *loop) scheduleReview(g *Group, ticks int) {
	s := &g.loop.sleep
	at := l.ticks + ticks
	if s.reviewAt == 0 {
		s.reviewAt = at
		l.reviews = append(l.reviews, g)
	}
	s.reviewAt = min(s.reviewAt, at)
}

// runReviews re-evaluates the groups affected by lost or restored connections. Those that need
// nothing count against the limit per tick too, so that voters still campaign in their agreed
// order.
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
		s.reviewAt = 0
		s.lostTerm = 0
		return true
	})
}

func (l *loop) review(g *Group) {
	l.processIfDirty(g)
	l.touch(g)
	switch core := g.loop.core; {
	case !core.isLeader():
		core.campaignIn(g.loop.sleep.lostTerm)
	case !l.reachesQuorum(g) && !core.quorum(core.heardRecently):
		core.stepDown()
	}
}
