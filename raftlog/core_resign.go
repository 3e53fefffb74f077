package raftlog

import (
	"errors"
	"slices"
)

// transferRetryElections is how many election timeouts a leader with a full disk waits before it tries
// again, after no voter took over.
const transferRetryElections = 20

// resignation is the state of a leader that is giving up leadership, because it resigned or its
// disk is unhealthy.
//
// A transfer needs no local write: it depends only on the followers' acknowledgements, and
// MsgTimeoutNow refers to nothing that must be durable. The leader tries each voter for one
// election timeout. If none takes over:
//
//   - A resigned leader stops sending. The others hold an election, and CheckQuorum makes it
//     step down.
//   - A leader with a stalled disk does the same, but after the first failed attempt. Otherwise
//     its heartbeats, which need no disk, would keep it leader forever.
//   - A leader with a full disk remains leader and tries again later.
type resignation struct {
	resigned   bool
	successors []ReplicaID // passed to Resign; tried first, in order
	tried      []ReplicaID
	muted      bool
	until      int // earliest tick for the next attempt
}

// Resign gives up leadership of the current term. The replica rejects all further proposals. It
// tries to transfer leadership to each of the successors that is a live voter, and then to the
// other live voters, most up-to-date first. If none takes over, it stops sending so that the
// others hold an election. Leadership ends within one election timeout per voter, plus two.
//
// The error is a *NotLeaderError, or ErrNoTarget if there is only one voter; both match
// ErrRetry. A successful call cannot be undone.
func (c *Core) Resign(successors ...ReplicaID) error {
	switch {
	case c.failed != nil:
		return Retry(c.failed)
	case !c.status.Role.IsLeader() || c.retired:
		return c.notLeader()
	case !c.othersVote():
		return Retry(ErrNoTarget)
	case c.resignation.resigned:
		return nil
	}

	c.resignation = resignation{resigned: true, successors: slices.Clone(successors), tried: c.resignation.tried[:0]}
	c.dirty = true
	c.advanceResignation()
	return nil
}

// transferring reports whether the leader has resigned or is transferring leadership.
func (c *Core) transferring() bool { return c.proposals.transferee != 0 || c.resignation.resigned }

// advanceResignation takes the next step in giving up leadership, if one is due.
func (c *Core) advanceResignation() {
	y := &c.resignation
	if c.failed != nil || !c.status.Role.IsLeader() || (!y.resigned && c.disk == DiskGood) {
		*y = resignation{tried: y.tried[:0]}
		return
	}

	if (y.muted || y.resigned) && !c.othersVote() {
		// A pending change removed the last other voter, so this replica must remain leader.
		y.muted = false
		y.resigned = false
	}
	if y.muted || c.proposals.transferee != 0 || c.ticks < y.until {
		return
	}

	stalled := c.disk == DiskStalled
	if to := c.nextSuccessor(); to != 0 && (!stalled || len(y.tried) == 0) {
		y.tried = append(y.tried, to)
		_ = c.Transfer(to) // on error, the next tick tries another voter
		return
	}

	// A successor may be about to respond. CheckQuorum bounds the wait of a new leader, and a replica
	// counts as reopening for at most an election timeout.
	expected := len(c.contacts.peers) == 0 || slices.ContainsFunc(c.conf.Voters, c.isReopening)
	if urgent := y.resigned || c.disk == DiskDamaged; urgent && !stalled && expected {
		return
	}

	if stalled || y.resigned {
		y.muted = c.othersVote()
		y.resigned = y.resigned && y.muted // the last other voter may have been removed
		return
	}

	// The disk is full or corrupt and no voter took over. Remain leader and try again later.
	y.tried = y.tried[:0]
	y.until = c.ticks + transferRetryElections*c.opts.ElectionTicks
}

// nextSuccessor returns the next transfer target, or 0.
func (c *Core) nextSuccessor() ReplicaID {
	y := &c.resignation
	if len(y.successors) > 0 {
		able := c.transferTargets()
		for _, r := range y.successors {
			if !slices.Contains(y.tried, r) && slices.ContainsFunc(able, func(p Progress) bool { return p.Replica == r }) {
				return r
			}
		}
	}
	return c.bestSuccessor(y.tried...)
}

// triedTargets holds the voters that Core.Transfer has chosen in a term. None of them took over,
// or the term would have ended.
type triedTargets struct {
	term Term
	to   []ReplicaID
}

// next returns the best transfer target that has not had its turn, or 0 if there is no target.
func (t *triedTargets) next(c *Core) ReplicaID {
	if t.term != c.hard.Term || c.bestSuccessor(t.to...) == 0 {
		*t = triedTargets{term: c.hard.Term}
	}

	to := c.bestSuccessor(t.to...)
	t.to = append(t.to, to)
	return to
}

// bestSuccessor returns the most up-to-date transfer target that is not in except, or 0.
func (c *Core) bestSuccessor(except ...ReplicaID) ReplicaID {
	var best Progress
	for _, p := range c.transferTargets() {
		if !slices.Contains(except, p.Replica) && (best.Replica == 0 || p.Match > best.Match) {
			best = p
		}
	}
	return best.Replica
}

// transferTargets returns the possible transfer targets: the other incoming voters that have responded
// within an election timeout, and are neither closing nor reopening.
func (c *Core) transferTargets() []Progress {
	return slices.DeleteFunc(c.progress(), func(p Progress) bool {
		active := p.SinceContact >= 0 && p.SinceContact <= c.opts.ElectionTicks
		restarting := c.isClosing(p.Replica) || c.isReopening(p.Replica)
		return p.Replica == c.self || !active || !slices.Contains(c.conf.Voters, p.Replica) || restarting
	})
}

// othersVote reports whether this replica is not the only voter.
func (c *Core) othersVote() bool {
	other := func(r ReplicaID) bool { return r != c.self }
	return slices.ContainsFunc(c.conf.Voters, other) || slices.ContainsFunc(c.conf.VotersOutgoing, other)
}

// DiskState is the health of a node's disk, as reported to Core.SetDisk.
type DiskState uint8

const (
	// DiskGood means that the disk is responsive and has free space.
	DiskGood DiskState = iota
	// DiskFull means that free space is below the reserve. The replica transfers leadership
	// away if it can, and declines transfers. It can still win an election.
	DiskFull
	// DiskDamaged means that part of this group's log is corrupt, or that a file outside the journal
	// does not respond. Votes and acknowledgements do not depend on those, so the replica behaves
	// as with DiskFull, leaving leadership to a replica that can serve the whole log.
	DiskDamaged
	// DiskStalled means that a write has been pending for too long. The replica cannot
	// acknowledge entries, so it must not lead. A leader transfers leadership or stops sending.
	// Other replicas neither campaign nor win elections.
	DiskStalled
)

// ErrDiskStalled rejects proposals to a leader whose disk is stalled, and fails its pending
// proposals when it loses leadership. It is returned with ErrRetry, or with ErrOutcomeUnknown
// for proposals already in the log.
var ErrDiskStalled = errors.New("raftlog: the leader's disk is stalled")

// SetDisk sets the disk state, with immediate effect.
func (c *Core) SetDisk(s DiskState) {
	c.disk = s
	c.dirty = true
	c.resignation.muted = c.resignation.muted && (s == DiskStalled || c.resignation.resigned)
	c.advanceResignation()
}
