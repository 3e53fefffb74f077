package raftlog

import (
	"errors"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/storage"
)

var (
	// ErrTransferring rejects proposals during a leadership transfer. It is returned with
	// ErrRetry.
	ErrTransferring = errors.New("raftlog: leadership transfer in progress")
	// ErrNoTarget reports that no voter can take over leadership. It is returned with ErrRetry.
	ErrNoTarget = errors.New("raftlog: no voter to transfer leadership to")
	// ErrEmptyProposal rejects a proposal without data, because raft reserves empty entries. It
	// is returned with ErrRefused.
	ErrEmptyProposal = errors.New("raftlog: empty proposal")
)

// MaxProposalBytes is the maximum size of a proposal, in bytes. Every replica must be able to
// receive and apply every entry, so an entry must fit in a transport frame (32 MiB) and in a
// partition log frame (storage.MaxFramePayload). Larger entries are rejected both when proposed
// and when received.
const MaxProposalBytes = 24 << 20

// checkSize rejects data larger than MaxProposalBytes.
func checkSize(data []byte) error {
	if len(data) > MaxProposalBytes {
		return Refused(&TooLargeError{Size: len(data), Max: MaxProposalBytes})
	}
	return nil
}

// proposalTracker tracks local proposals from acceptance until they are committed.
//
// An ID moves from ids to unplaced to placed, and leaves in a ProposalEvent or in
// Effects.Owners. Matching IDs to entries is unambiguous: new entries of the leader's term are
// its own, in proposal order.
type proposalTracker struct {
	entries  []*pb.Entry  // accepted, to be stepped together by flush
	ids      []ProposalID // of entries; includes emptyEntry and changeEntry
	unplaced []ProposalID // IDs of entries in raft's log whose index is not yet known
	base     Index        // end of the log before the first of those entries
	term     Term         // term of those entries
	placed   []placement  // by index

	// uncommitted is the size of the unapplied proposals of the current leadership. It lets
	// Propose reject data before copying it. Raft's own count is never higher.
	uncommitted int
	leading     Term // term of the current leadership, or 0

	transferee ReplicaID
	events     []ProposalEvent
}

type placement struct {
	id    ProposalID
	index Index
	term  Term
}

func (p *proposalTracker) waiting() bool { return len(p.entries) > 0 || len(p.events) > 0 }

// queue adds an entry for the next flush.
func (p *proposalTracker) queue(id ProposalID, e *pb.Entry) {
	p.uncommitted += len(e.GetData())
	p.entries = append(p.entries, e)
	p.ids = append(p.ids, id)
}

// isInternalEntry reports whether id stands for an entry that the Core appends itself.
func isInternalEntry(id ProposalID) bool { return id == emptyEntry || id == changeEntry }

func (p *proposalTracker) refuse(id ProposalID, err error) {
	if isInternalEntry(id) {
		return
	}
	p.events = append(p.events, ProposalEvent{ID: id, State: ProposalRefused, Err: err})
}

func (p *proposalTracker) lose(id ProposalID, at placement, err error) {
	if isInternalEntry(id) {
		return
	}
	p.events = append(p.events, ProposalEvent{
		ID:    id,
		State: ProposalLost,
		Index: at.index,
		Term:  at.term,
		Err:   err,
	})
}

// Propose proposes data, which must not be modified until the proposal completes. Progress is
// reported in Effects.Proposals and Effects.Owners.
func (c *Core) Propose(id ProposalID, data []byte) {
	p := &c.proposals
	switch {
	case c.failed != nil:
		p.refuse(id, Retry(c.failed))
	case len(data) == 0:
		p.refuse(id, Refused(ErrEmptyProposal))
	case len(data) > MaxProposalBytes:
		p.refuse(id, checkSize(data))
	case c.retired:
		p.refuse(id, Retry(ErrRemoved))
	case !c.isLeader():
		p.refuse(id, c.notLeader())
	case c.disk == DiskStalled:
		p.refuse(id, Retry(ErrDiskStalled))
	case c.transferring():
		p.refuse(id, Retry(ErrTransferring))
	case p.uncommitted > 0 && p.uncommitted+len(data) > c.opts.MaxUncommittedBytes:
		p.refuse(id, Retry(ErrOverloaded))
	default:
		p.queue(id, &pb.Entry{Data: data})
	}
}

// flush passes all queued proposals to raft at once, so that each follower gets one append
// message for all of them.
func (p *proposalTracker) flush(c *Core) {
	if len(p.entries) == 0 {
		return
	}

	entries := p.entries
	ids := p.ids
	// Detach the queue first. If raft panics, Fail would report its proposals as safe to retry.
	p.entries = nil
	p.ids = nil
	size := 0
	for _, e := range entries {
		size += len(e.GetData())
	}

	var err error
	c.guard("propose", func() error {
		if c.resignation.resigned {
			err = raft.ErrProposalDropped // even those accepted before it resigned
			return nil
		}
		err = c.stepOwn(pb.MsgProp, uint64(c.self), entries)
		return nil
	})

	switch {
	case c.failed != nil:
		for _, id := range ids {
			p.lose(id, placement{}, Unknown(c.failed))
		}
	case err != nil:
		// None of the entries was appended.
		why := p.whyDropped(c)
		p.uncommitted -= size
		for _, id := range ids {
			p.refuse(id, why)
			if id == changeEntry {
				c.changes.refused(why)
			}
		}
	default:
		for i, id := range ids {
			if id == changeEntry && EntryKind(entries[i].GetType()) == storage.EntryNormal {
				// Raft silently replaced the change with an empty entry.
				ids[i] = emptyEntry
				c.changes.refused(Retry(ErrChangePending))
			}
		}
		p.unplaced = append(p.unplaced, ids...)
		// c.last excludes these entries until collect has seen the next Ready.
		p.base = c.last
		p.term = c.hard.Term
	}

	// Raft has copied the entries, so the arrays can be reused.
	p.entries = emptied(entries)
	p.ids = emptied(ids)
}

func (p *proposalTracker) whyDropped(c *Core) error {
	st := c.node.BasicStatus()
	switch {
	case st.RaftState != raft.StateLeader:
		return &NotLeaderError{Group: c.state.Group, Leader: ReplicaID(st.Lead)}
	case st.LeadTransferee != raft.None || c.resignation.resigned:
		return Retry(ErrTransferring)
	default:
		return Retry(ErrOverloaded)
	}
}

// place finds the index of each newly appended proposal among the entries of a Ready. Those
// without a match were truncated by another leader before they were written.
func (p *proposalTracker) place(c *Core, entries []*pb.Entry) {
	unplaced := p.unplaced
	for _, e := range entries {
		if len(unplaced) == 0 {
			break
		}

		at := placement{id: unplaced[0], index: Index(e.GetIndex()), term: Term(e.GetTerm())}
		hasUserData := len(e.GetData()) > 0 && EntryKind(e.GetType()) == storage.EntryNormal
		sameKind := hasUserData != isInternalEntry(at.id)
		if at.index <= p.base || at.term != p.term || !sameKind {
			continue
		}

		unplaced = unplaced[1:]
		switch at.id {
		case emptyEntry:
		case changeEntry:
			c.changes.placed(e)
		default:
			p.placed = append(p.placed, at)
			p.events = append(p.events, ProposalEvent{ID: at.id, State: ProposalPlaced, Index: at.index, Term: at.term})
		}
	}

	for _, id := range unplaced {
		p.lose(id, placement{term: p.term}, Unknown(ErrLeadershipLost))
	}
	p.unplaced = emptied(p.unplaced)
}

// settle fails pending proposals after a loss of leadership. Those at or below the commit index
// are kept, since their outcome will be known when that index is applied. On a stalled disk
// they fail too, because entries are applied only once they are durable.
func (p *proposalTracker) settle(c *Core) {
	if !c.isLeader() || c.failed != nil {
		p.uncommitted = 0
		p.leading = 0
		p.transferee = 0
		c.resignation.resigned = false
	} else if p.leading != c.hard.Term {
		p.uncommitted = 0
		p.leading = c.hard.Term
	}
	if p.transferee != 0 {
		p.noteTransfer(c)
	}

	if c.isLeader() {
		return // proposals of earlier terms have already been settled
	}

	cause := ErrLeadershipLost
	stalled := c.disk == DiskStalled
	if stalled {
		cause = ErrDiskStalled
	}

	kept := p.placed[:0]
	for _, at := range p.placed {
		if at.index <= c.hard.Commit && !stalled {
			kept = append(kept, at)
		} else {
			p.lose(at.id, at, Unknown(cause))
		}
	}
	p.placed = kept
}

// noteTransfer refreshes transferee from raft.
func (p *proposalTracker) noteTransfer(c *Core) {
	c.guard("status", func() error {
		p.transferee = ReplicaID(c.node.BasicStatus().LeadTransferee)
		return nil
	})
}

// owner returns the local proposal of the given entry, or 0.
func (p *proposalTracker) owner(index Index, term Term) ProposalID {
	for len(p.placed) > 0 && p.placed[0].index <= index {
		at := p.placed[0]
		p.placed = dropFront(p.placed, 1)
		if at.index == index && at.term == term {
			return at.id
		}
		p.lose(at.id, at, Retry(ErrReplaced))
	}
	return 0
}

// applied subtracts applied entries from uncommitted.
func (p *proposalTracker) applied(entries []*pb.Entry) {
	for _, e := range entries {
		if Term(e.GetTerm()) == p.leading {
			p.uncommitted -= len(e.GetData())
		}
	}
}

// fail fails all proposals. Those in the log may still be committed by another leader.
func (p *proposalTracker) fail(err error) {
	for _, id := range p.ids {
		p.refuse(id, Retry(err))
	}
	for _, id := range p.unplaced {
		p.lose(id, placement{term: p.term}, Unknown(err))
	}
	for _, at := range p.placed {
		p.lose(at.id, at, Unknown(err))
	}

	p.entries = nil
	p.ids = nil
	p.unplaced = nil
	p.placed = nil
}
