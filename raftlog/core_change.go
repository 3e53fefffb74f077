package raftlog

import (
	"errors"
	"math"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

// ChangeEvent reports the result of a configuration change. Err is nil once the change is
// applied locally, any joint configuration is left, and a quorum of the new configuration
// durably knows that it is committed. Removed replicas may then be shut down.
//
// If Err matches ErrRetry or ErrRefused, the change had no effect. If it matches
// ErrOutcomeUnknown, leadership was lost first; check Status.Conf.
type ChangeEvent struct {
	ID  ProposalID
	Err error
}

// changeTracker tracks a leader's configuration change from its proposal until a quorum durably
// knows that it is committed.
//
// If a change is proposed while another is unapplied, raft silently replaces it with an empty
// entry. So only one is proposed at a time, and its entry is checked.
type changeTracker struct {
	changeID      ChangeID // of the last queued change; zero for leaving a joint configuration
	queued        bool     // its entry has not appeared in a Ready yet
	index         Index    // of its entry
	applied       int      // tick at which the configuration last changed
	triedTransfer bool     // this leader is outgoing and has already tried a transfer
	waiting       []waitingChange
	events        []ChangeEvent
}

// maxChangeIDs is how many IDs of applied changes a replica remembers.
const maxChangeIDs = 32

type waitingChange struct {
	id       ProposalID
	changeID ChangeID
}

// Proposal IDs of the entries that the Core appends itself: an empty entry and a configuration
// change.
const (
	emptyEntry  ProposalID = 0
	changeEntry ProposalID = math.MaxUint64
)

// Change proposes a configuration change, whose result is reported in a ChangeEvent. id is as
// in Propose. A leader accepts one change at a time, and only after it has applied an entry of
// its term. A change with the ID of a pending or recently applied one is not proposed again,
// and gets that change's result.
func (c *Core) Change(id ProposalID, ch Change) {
	k := &c.changes
	if err := c.mayChange(); err != nil {
		k.end(id, err)
		return
	}

	wait := waitingChange{id, ch.ID}
	isRetry := ch.ID != (ChangeID{}) && (slices.Contains(c.changeIDs, ch.ID) || (k.pending(c) && k.changeID == ch.ID))
	if isRetry {
		k.waiting = append(k.waiting, wait)
		k.settle(c) // it may already be complete
		return
	}

	if c.applied < c.termStart || !c.leaderActive() { // raft requires the entries of earlier terms to be applied
		k.end(id, Retry(ErrNotActive))
		return
	}
	if k.pending(c) || isJoint(c.conf) {
		k.end(id, Retry(ErrChangePending))
		return
	}

	data, err := c.encodeChange(&ch)
	if err != nil {
		k.end(id, err)
		return
	}

	// MaxUncommittedBytes does not apply: there is at most one change, and it is small.
	k.waiting = append(k.waiting, wait)
	c.queueChange(ch.ID, data)
}

// mayChange returns an error if this replica cannot accept any change.
func (c *Core) mayChange() error {
	switch {
	case c.failed != nil:
		return Retry(c.failed)
	case c.retired:
		return Retry(ErrRemoved)
	case !c.isLeader():
		return c.notLeader()
	case c.disk == DiskStalled:
		return Retry(ErrDiskStalled)
	case c.transferring():
		return Retry(ErrTransferring)
	}
	return nil
}

// encodeChange validates ch, with Change.check and with raft's rules, and encodes it.
func (c *Core) encodeChange(ch *Change) ([]byte, error) {
	if err := ch.check(c.state.Group, c.conf, c.self); err != nil {
		return nil, err
	}

	data, err := ch.encode()
	if err == nil {
		var cc *pb.ConfChangeV2
		if cc, err = decodeConfChange(&pb.Entry{Type: pb.EntryConfChangeV2.Enum(), Data: data}); err == nil {
			_, err = changeConf(c.conf, c.last, cc)
		}
	}
	if err != nil {
		return nil, &ChangeError{Group: c.state.Group, Reason: err.Error()}
	}
	return data, nil
}

func (c *Core) queueChange(changeID ChangeID, data []byte) {
	c.changes.changeID = changeID
	c.changes.queued = true
	c.proposals.queue(changeEntry, &pb.Entry{Type: pb.EntryConfChangeV2.Enum(), Data: data})
}

// pending reports whether a change that this leader queued is not applied.
func (k *changeTracker) pending(c *Core) bool { return k.queued || k.index > c.applied }

func (k *changeTracker) end(id ProposalID, err error) {
	k.events = append(k.events, ChangeEvent{ID: id, Err: err})
}

// endChange completes all requests that wait for the given change.
func (k *changeTracker) endChange(changeID ChangeID, err error) {
	kept := k.waiting[:0]
	for _, w := range k.waiting {
		if w.changeID == changeID {
			k.end(w.id, err)
		} else {
			kept = append(kept, w)
		}
	}
	k.waiting = kept
}

// refused fails the queued change, which was not appended.
func (k *changeTracker) refused(err error) {
	k.queued = false
	k.endChange(k.changeID, err)
}

// placed records the index of the queued change.
func (k *changeTracker) placed(e *pb.Entry) {
	k.queued = false
	k.index = Index(e.GetIndex())
}

// confPending reports whether the leader's log has, or may have, a change that
// is not applied.
func (c *Core) confPending() bool {
	return c.isLeader() && (c.termStart == 0 || c.applied < c.termStart || c.changes.pending(c))
}

// settle completes the changes that a quorum durably knows to be committed, and fails all if
// leadership was lost.
func (k *changeTracker) settle(c *Core) {
	switch {
	case c.failed != nil:
		return
	case !c.isLeader():
		if len(k.waiting) > 0 {
			k.lose(Unknown(ErrLeadershipLost))
		}
		k.changeID = ChangeID{}
		k.queued = false
		k.index = 0
		k.triedTransfer = false
	case len(k.waiting) > 0 && c.confSafe():
		for _, changeID := range c.changeIDs {
			k.endChange(changeID, nil)
		}
	}
}

func (k *changeTracker) lose(err error) {
	for _, w := range k.waiting {
		k.end(w.id, err)
	}
	k.waiting = k.waiting[:0]
}

// confApplied is called for each applied configuration entry, valid or not.
func (c *Core) confApplied(p *pendingConf) {
	if p.change == nil {
		if p.index == c.changes.index {
			err := &ChangeError{Group: c.state.Group, Reason: "change was no longer valid when applied"}
			c.changes.endChange(c.changes.changeID, err)
		}
		return
	}

	c.conf = p.conf
	c.confIndex = p.index
	c.changes.applied = c.ticks
	c.changes.triedTransfer = false

	if p.changeID != (ChangeID{}) {
		if len(c.changeIDs) == maxChangeIDs {
			c.changeIDs = slices.Delete(c.changeIDs, 0, 1)
		}
		c.changeIDs = append(c.changeIDs, p.changeID)
	}

	if c.isLeader() {
		// A replica with the next entry knows that the change is committed: the append carries
		// the commit index, and one frame stores both.
		c.confSafeIndex = c.last + 1
	}
}

// confSafe reports whether the configuration is not joint and a quorum durably knows that it is
// committed.
func (c *Core) confSafe() bool {
	return c.isLeader() && c.confSafeIndex != 0 && c.hard.Commit >= c.confSafeIndex && !isJoint(c.conf)
}

// unsettled calls see for each voter that may not durably know that the configuration is
// committed.
func (c *Core) unsettled(see func(ReplicaID)) {
	for _, list := range [2][]ReplicaID{c.conf.Voters, c.conf.VotersOutgoing} {
		for _, r := range list {
			has := c.tail.last()
			if r != c.self {
				has = c.contacts.match(r)
			}
			if c.confSafeIndex == 0 || has < c.confSafeIndex {
				see(r)
			}
		}
	}
}

// proposeInternal makes a leader append the entry that leaves a joint configuration, or an empty entry
// that propagates the commit of a change in an idle group.
func (c *Core) proposeInternal() {
	k := &c.changes
	p := &c.proposals
	if !c.leaderActive() || c.applied < c.termStart || k.pending(c) || c.mayChange() != nil {
		return
	}

	if !isJoint(c.conf) {
		if c.last < c.confSafeIndex && len(p.entries) == 0 {
			p.queue(emptyEntry, &pb.Entry{})
		}
		return
	}

	// An outgoing leader first tries to transfer leadership; raft would just step down and wait
	// for an election. The transfer waits a tick, because the successor must have applied the
	// change.
	if !slices.Contains(c.conf.Voters, c.self) && !k.triedTransfer {
		if c.ticks <= k.applied+1 {
			return
		}
		k.triedTransfer = true
		if to := c.bestSuccessor(); to != 0 && c.Transfer(to) == nil {
			return
		}
	}

	// A configuration entry without data leaves the joint configuration.
	c.queueChange(ChangeID{}, nil)
}

func isJoint(c ConfState) bool { return len(c.VotersOutgoing) > 0 }

// ErrRemoved is the error of requests to a replica that was removed from its group. It is
// returned with ErrRetry, or with ErrOutcomeUnknown for proposals already in the log.
var ErrRemoved = errors.New("raftlog: the replica was removed from its group")

// Remove stops a replica whose removal from its group is confirmed. The replica no longer
// ticks, sends or votes, but still applies the entries that it knows are committed.
//
// A replica that has only applied its own removal keeps voting, because the others may need its
// vote until they learn of the change. Call Remove only once a quorum knows of the removal.
func (c *Core) Remove() {
	if c.failed != nil || c.retired {
		return
	}

	c.removed = true
	c.retired = true
	c.dirty = true

	c.proposals.fail(ErrRemoved)
	c.changes.lose(Unknown(ErrRemoved))
	c.reads.fail(ErrRemoved)
	c.resignation = resignation{}
	c.behind = behind{}
}

// lists reports whether r is in a locally known configuration, or none is known.
func (c *Core) lists(r ReplicaID) bool {
	if len(c.conf.Voters) == 0 && len(c.nextConf.Voters) == 0 {
		return true
	}
	return listed(c.conf, r) || listed(c.nextConf, r)
}
