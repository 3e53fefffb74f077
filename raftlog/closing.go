package raftlog

import (
	"fmt"
	"maps"
	"slices"
)

// A host that closes transfers its leaderships. If its peers close at the same time, it would wait an
// election timeout for each, or pass a leadership to a node that is about to drop it. So a host first tells
// its peers that it is closing. They choose other successors, and it declines the transfers that were
// already sent. It still votes and acknowledges entries until its loop exits.

// closingElections is for how many election timeouts a peer's notice counts. After one, the silence
// of a closed node excludes it as a successor anyway.
const closingElections = 2

// errClosingTarget rejects a transfer that its target would decline.
var errClosingTarget = Retry(fmt.Errorf("%w: the target's node is closing", ErrTransferFailed))

// closingNodes is the loop's knowledge of the nodes that are closing.
type closingNodes struct {
	self  bool
	peers map[NodeID]int // the tick of each one's notice
}

func (c *closingNodes) has(node NodeID) bool {
	_, ok := c.peers[node]
	return ok
}

// announceClose tells each node that shares a group with this one that it is closing.
func (l *loop) announceClose() {
	l.closing.self = true

	told := map[NodeID]bool{l.h.cfg.Node: true}
	for _, g := range l.groups {
		for _, p := range *g.peers.Load() {
			if !told[p.node] {
				told[p.node] = true
				l.out.notify(p.node, notice{kind: noticeClosing})
			}
		}
	}
}

// peerClosing handles the notice that a node is closing.
func (l *loop) peerClosing(node NodeID) {
	l.closing.peers[node] = l.ticks

	for _, g := range l.groups {
		if g.loop.leading && g.loop.core.transferring() {
			l.processIfDirty(g)
			g.loop.core.passOverClosing()
			l.touch(g)
		}
	}
}

// peerRestarted ends the effect of a node's notice that it is closing, if there was one. The node opens its
// replicas one by one, and a transfer to one that is not open yet would pause writes for an election timeout.
// So each of them must respond again before it can be a successor.
func (l *loop) peerRestarted(node NodeID) {
	if !l.closing.has(node) {
		return
	}
	delete(l.closing.peers, node)

	for _, g := range l.groups {
		peers := g.loop.core.contacts.peers
		for i := range peers {
			if g.node(peers[i].replica) == node {
				peers[i].reopening = true
			}
		}
	}
}

// expireClosing is called on each tick.
func (l *loop) expireClosing() {
	maps.DeleteFunc(l.closing.peers, func(_ NodeID, heard int) bool {
		return l.ticks-heard > closingElections*l.h.cfg.ElectionTicks
	})
}

// isClosing reports whether the node of r has said that it is closing.
func (c *Core) isClosing(r ReplicaID) bool { return c.closing != nil && c.closing(r) }

// isReopening reports whether r was in contact until its node restarted a moment ago, and has not responded since.
func (c *Core) isReopening(r ReplicaID) bool {
	return c.heardRecently(r) && c.contacts.find(r).reopening
}

// passOverClosing cancels a transfer to a replica whose node is closing, and tries the next successor.
func (c *Core) passOverClosing() {
	if to := c.proposals.transferee; to != 0 && c.isClosing(to) {
		c.guard("cancel transfer", func() error {
			c.node.TransferLeader(uint64(c.self)) // raft aborts the pending transfer, and starts none
			return nil
		})
		c.proposals.noteTransfer(c)
	}
	c.advanceResignation()
}

// hasNoSuccessor reports whether a leader that has resigned has run out of voters to try, or all of them are closing.
func (c *Core) hasNoSuccessor() bool {
	stays := func(r ReplicaID) bool { return r != c.self && !c.isClosing(r) }
	return c.resignation.muted || !slices.ContainsFunc(c.conf.Voters, stays)
}
