package raftlog

import (
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// transfer starts a leadership transfer.
func (l *loop) transfer(g *Group, to ReplicaID, t *transfer) {
	if !g.loop.open(l) {
		t.done <- Retry(ErrClosed)
		return
	}
	if _, suspect := l.suspects.peers[g.node(to)]; suspect && g.loop.leading {
		t.done <- errSuspectTarget // an attempt would pause writes for an election timeout
		return
	}
	if l.closing.has(g.node(to)) && g.loop.leading {
		t.done <- errClosingTarget
		return
	}

	l.wake(g)
	if err := g.loop.core.Transfer(to); err != nil {
		t.done <- l.withNode(g, err)
		return
	}

	g.loop.transfers = append(g.loop.transfers, t)
	l.touch(g)
}

// resign starts giving up leadership.
func (l *loop) resign(g *Group, successors []ReplicaID, t *transfer) {
	if !g.loop.open(l) {
		t.done <- Retry(ErrClosed)
		return
	}

	l.wake(g)
	if err := g.loop.core.Resign(successors...); err != nil {
		t.done <- l.withNode(g, err)
		return
	}

	g.loop.transfers = append(g.loop.transfers, t)
	l.touch(g)
}

// checkTransfers completes the transfers that have succeeded or failed.
func (l *loop) checkTransfers(g *Group) {
	s := g.loop.core.Status()
	var err error
	switch {
	case s.Role == RoleResigned:
		err = Retry(g.loop.core.Failed())
	case s.Role.IsLeader() && s.Transferee != 0:
		return
	case s.Role.IsLeader():
		err = Retry(ErrTransferFailed)
	}

	kept := g.loop.transfers[:0]
	for _, t := range g.loop.transfers {
		switch {
		case !t.resign || !s.Role.IsLeader():
			t.done <- err
		case l.closing.self && g.loop.core.hasNoSuccessor():
			t.done <- Retry(ErrNoTarget) // the others elect no sooner if this host stays open
		case g.loop.core.resignation.resigned:
			kept = append(kept, t)
		default: // no other voter is left
			t.done <- Retry(ErrNoTarget)
		}
	}
	clear(g.loop.transfers[len(kept):])
	g.loop.transfers = kept
}

// changeCall is a pending call to ChangeMembers.
type changeCall struct{ done chan error }

// changeMembers passes a change to the core.
func (l *loop) changeMembers(g *Group, ch Change, call *changeCall) {
	if !g.loop.open(l) {
		call.done <- Retry(ErrClosed)
		return
	}

	g.loop.lastProposal++
	g.loop.changes[g.loop.lastProposal] = call
	g.loop.core.Change(g.loop.lastProposal, ch)
	l.touch(g)
}

func (l *loop) changeEvent(g *Group, e ChangeEvent) {
	if call := g.loop.changes[e.ID]; call != nil {
		delete(g.loop.changes, e.ID)
		call.done <- l.withNode(g, e.Err)
	}
}

// behind notifies a follower that it needs a snapshot.
func (l *loop) behind(g *Group, r ReplicaID) {
	if node := g.node(r); node != 0 {
		core := g.loop.core
		l.out.notify(node, notice{
			kind:  noticeBehind,
			group: g.id,
			from:  g.replica,
			to:    r,
			term:  core.hard.Term,
			start: core.tail.start,
		})
	}
}

// notice handles a notice from another node.
func (l *loop) notice(n inboundNotice) {
	if n.kind == noticeClosing {
		l.peerClosing(n.node)
		return
	}

	g := n.group
	if g == nil {
		l.checkRemoved(n.node, n.notice)
		return
	}
	if !g.loop.open(l) {
		return
	}

	switch core := g.loop.core; {
	case n.kind == noticeChecksum, n.kind == noticeConflict, n.kind == noticeHalted:
		l.historyNotice(n)
	case n.kind == noticeProbe, n.kind == noticeProbed:
		l.probeNotice(n)
	case n.kind == noticeOpened:
		l.peerOpened(g, n.node)
	case n.kind == noticeBehind:
		l.touch(g)
		if core.NeedsSnapshot(n.from, n.term, n.start) {
			l.callOnBehind(g, n.node)
		}
	case n.kind == noticeRemoved && !core.retired && core.Failed() == nil && l.acceptsRemoval(g):
		g.logger().Info("this replica was removed from its group", zap.Stringer("peer", n.node))
		core.Remove()
		l.touch(g)
	}
}

// callOnBehind calls GroupOptions.OnBehind, and fails the group if it panics.
func (l *loop) callOnBehind(g *Group, leader NodeID) {
	if g.onBehind == nil {
		if !g.loop.core.status.NeedsSnapshot {
			g.logger().Error("this replica needs a snapshot, but GroupOptions.OnBehind is not set; " +
				"a new replica can replay an untrimmed log with GroupOptions.Join")
		}
		return
	}

	var err error
	func() {
		defer recoverInto(&err, "OnBehind")
		g.onBehind(leader)
	}()
	if err != nil {
		l.failGroup(g, err)
	}
}

// acceptsRemoval reports whether g should accept a notice of its removal. The sender's metadata may
// be corrupt, so a partition replica waits until the local metadata agrees. A replica of the
// metadata group cannot wait, since it receives no updates after its removal.
func (l *loop) acceptsRemoval(g *Group) bool {
	return g.id == MetadataGroup || l.h.cfg.Removed == nil || l.h.cfg.Removed(g.id, g.replica)
}

// removalCheckInterval is the minimum interval between calls to Config.Removed for one replica. maxRemovalChecks
// is the number of replicas for which the last call is remembered.
const (
	removalCheckInterval = time.Second
	maxRemovalChecks     = 1024
)

// checkRemoved handles a sender that is in no locally known configuration. It sends the notice n if
// Config.Removed confirms that the sender was removed.
func (l *loop) checkRemoved(node NodeID, n notice) {
	every := int((removalCheckInterval + l.h.cfg.Tick - 1) / l.h.cfg.Tick)
	if at, ok := l.removalChecks[n.to]; ok && l.ticks-at < every {
		return
	}

	if len(l.removalChecks) >= maxRemovalChecks {
		clear(l.removalChecks)
	}
	l.removalChecks[n.to] = l.ticks

	if l.h.cfg.Removed(n.group, n.to) {
		l.out.notify(node, n)
	}
}

// stray queues a removal check for the sender of a message to an unknown replica.
func (h *Host) stray(strays []inboundNotice, from NodeID, group GroupID, m *pb.Message) []inboundNotice {
	if h.cfg.Removed == nil || len(strays) > 0 {
		return strays // one check per frame is enough
	}
	return append(strays, inboundNotice{
		notice: notice{kind: noticeRemoved, group: group, from: ReplicaID(m.GetTo()), to: ReplicaID(m.GetFrom())},
		node:   from,
	})
}

// handleNotices processes a frame of notices.
func (h *Host) handleNotices(from NodeID, frame []byte) {
	all, err := readNotices(frame)
	if err != nil {
		h.stats.framesMalformed.Add(1)
		h.cfg.Logger.Warn("dropped a malformed frame", zap.Stringer("from", from), zap.Error(err))
	}

	for _, n := range all {
		if n.kind == noticeClosing { // it concerns the whole node
			h.mailbox.post(func(in *inbox) { in.notices = append(in.notices, inboundNotice{notice: n, node: from}) })
			continue
		}

		g := h.group(n.to)
		if g == nil || g.id != n.group {
			continue
		}
		expected := g.node(n.from)
		if n.kind == noticeBehind && expected != 0 && expected != from {
			continue
		}
		h.mailbox.post(func(in *inbox) { in.notices = append(in.notices, inboundNotice{group: g, notice: n, node: from}) })
	}
}
