package raftlog

import "errors"

// The loop's side of proposals and reads: it passes each to its group's core, and ends it with the
// core's result.

// batch pairs the entries to apply with their local proposals.
func (l *loop) batch(g *Group, e *Effects) applyBatch {
	b := applyBatch{entries: e.Apply}
	for i, id := range e.Owners {
		if id == 0 {
			continue
		}
		if b.waiting == nil {
			b.waiting = make([]*proposal, len(e.Apply))
		}
		b.waiting[i] = g.loop.proposals[id]
		delete(g.loop.proposals, id)
	}
	return b
}

func (l *loop) propose(p *proposal) {
	g := p.group
	switch {
	case p.err != nil:
		p.end(Proposal{Err: p.err})
	case !g.loop.open(l):
		p.end(Proposal{Err: Retry(ErrClosed)})
	case p.full != nil && g.loop.core.isLeader():
		p.end(Proposal{Err: p.full})
	case p.term != 0 && p.term != g.loop.core.hard.Term && g.loop.core.isLeader():
		p.end(Proposal{Err: Retry(ErrLeadershipLost)})
	case l.followersLackRoom(g, p.data):
		p.end(Proposal{Err: &DiskFullError{}})
	case g.loop.isStuck():
		l.h.stats.overloads.Add(1)
		p.end(Proposal{Err: Retry(ErrOverloaded)})
	default:
		g.loop.lastProposal++
		g.loop.proposals[g.loop.lastProposal] = p
		g.loop.core.Propose(g.loop.lastProposal, p.data)
		l.touch(g)
	}
}

func (l *loop) proposalEvent(g *Group, e *ProposalEvent) {
	if e.State == ProposalPlaced {
		l.h.stats.proposals.Add(1)
		// A core that just failed has not passed the entry to the journal.
		if p := g.loop.proposals[e.ID]; p != nil && p.synced != nil && g.loop.core.Failed() == nil {
			l.exclusively(g, func() { l.afterAppends(g, p.roundDone) })
		}
		return
	}

	p := g.loop.proposals[e.ID]
	delete(g.loop.proposals, e.ID)
	if p != nil {
		p.end(Proposal{Err: l.withNode(g, e.Err)})
	}
}

// withNode adds the leader's node to a *NotLeaderError.
func (l *loop) withNode(g *Group, err error) error {
	var notLeader *NotLeaderError
	if !errors.As(err, &notLeader) || notLeader.Leader == 0 || notLeader.Node != 0 {
		return err
	}
	// Copy it: the core may share one error among callers that are already reading it.
	return &NotLeaderError{Group: notLeader.Group, Leader: notLeader.Leader, Node: g.node(notLeader.Leader)}
}

func (l *loop) read(r *read) {
	g := r.group
	g.reads.begin()
	if !g.loop.open(l) {
		r.end(0, Retry(ErrClosed))
		return
	}

	g.loop.lastRead++
	g.loop.reads[g.loop.lastRead] = r
	l.touch(g)
	g.loop.core.Read(g.loop.lastRead)
}

func (l *loop) readEvent(g *Group, e ReadEvent) {
	r := g.loop.reads[e.ID]
	delete(g.loop.reads, e.ID)

	switch {
	case r == nil || r.abandoned():
	case e.Err != nil:
		r.end(0, l.withNode(g, e.Err))
	default:
		r.index = e.Index
		g.loop.confirmed = append(g.loop.confirmed, r)
		l.completeReads(g)
	}
}

// completeReads completes the reads whose index is applied.
func (l *loop) completeReads(g *Group) {
	applied := Index(g.applied.Load())
	kept := g.loop.confirmed[:0]
	for _, r := range g.loop.confirmed {
		switch {
		case r.abandoned():
		case r.index <= applied:
			l.h.stats.reads.Add(uint64(r.callers.Load()))
			r.end(r.index, nil)
		case g.loop.core.retired: // it may never receive that index
			r.end(0, Retry(ErrRemoved))
		default:
			kept = append(kept, r)
			g.reads.pass(r)
		}
	}

	clear(g.loop.confirmed[len(kept):])
	g.loop.confirmed = kept
}

// endWaiting fails all pending requests of a stopped group. Proposals that reached its core may
// be in the log, so their outcome is unknown.
func (l *loop) endWaiting(g *Group, err error) {
	for id, p := range g.loop.proposals {
		delete(g.loop.proposals, id)
		p.end(Proposal{Err: Unknown(err)})
	}

	for id, r := range g.loop.reads {
		delete(g.loop.reads, id)
		g.loop.confirmed = append(g.loop.confirmed, r)
	}
	for i, r := range g.loop.confirmed {
		g.loop.confirmed[i] = nil
		r.end(0, Retry(err))
	}
	g.loop.confirmed = g.loop.confirmed[:0]

	for _, f := range g.loop.flushes {
		f.done <- err
	}
	g.loop.flushes = nil

	for id, ch := range g.loop.changes {
		delete(g.loop.changes, id)
		ch.done <- Unknown(err)
	}

	for i, t := range g.loop.transfers {
		g.loop.transfers[i] = nil
		t.done <- Retry(err)
	}
	g.loop.transfers = g.loop.transfers[:0]
}
