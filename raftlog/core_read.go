package raftlog

import (
	"encoding/binary"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

const (
	readRetryTicks       = 4  // before an unanswered attempt is repeated with a new request ID
	readTimeoutElections = 4  // election timeouts after which a read fails
	readRequestIDBytes   = 16 // request ID: nonce and round number
)

// readRounds runs one ReadIndex round at a time, for all reads that arrived before it started.
// Each attempt has its own request ID. A response confirms the reads that preceded its attempt,
// and no later ones. It counts even after a retry, because a round trip can be longer than the
// retry interval.
type readRounds struct {
	nonce   uint64
	round   uint64
	active  bool
	sentAt  int // tick of the last attempt
	leader  ReplicaID
	term    Term
	inRound []waitingRead
	queued  []waitingRead
	events  []ReadEvent

	postponed []*pb.Message // on a leader, at most one request of each follower
}

type waitingRead struct {
	id    ReadID
	since int    // tick
	first uint64 // first attempt that included it, or 0
}

// Read requests an index that covers everything acknowledged before the call. The result is
// reported in a ReadEvent.
func (c *Core) Read(id ReadID) {
	r := &c.reads
	if c.failed != nil {
		r.events = append(r.events, ReadEvent{ID: id, Err: Retry(c.failed)})
		return
	}
	if c.retired {
		r.events = append(r.events, ReadEvent{ID: id, Err: Retry(ErrRemoved)})
		return
	}

	r.queued = append(r.queued, waitingRead{id: id, since: c.ticks})
}

func (r *readRounds) waiting(c *Core) bool {
	return len(r.events) > 0 || (!r.active && len(r.queued) > 0 && r.canStart(c))
}

// canStart reports whether a ReadIndex round can start. A follower needs a leader. A leader must
// have committed in its term, or its commit index may be stale; raft skips that check if there
// is only one voter.
func (r *readRounds) canStart(c *Core) bool {
	if c.isLeader() {
		return c.leaderActive()
	}
	return c.soft.Lead != raft.None
}

// start begins a ReadIndex round if reads are waiting and none is in progress.
func (r *readRounds) start(c *Core) {
	if c.failed != nil || r.active || len(r.queued) == 0 || !r.canStart(c) {
		return
	}
	r.inRound = append(r.inRound, r.queued...)
	r.queued = r.queued[:0]
	r.sendRequest(c)
}

func (r *readRounds) sendRequest(c *Core) {
	r.active = true
	r.sentAt = c.ticks
	r.leader = ReplicaID(c.soft.Lead)
	r.term = c.hard.Term

	r.round++
	for i := range r.inRound {
		if r.inRound[i].first == 0 {
			r.inRound[i].first = r.round
		}
	}

	c.guard("read index", func() error {
		c.node.ReadIndex(r.requestID())
		return nil
	})
}

func (r *readRounds) requestID() []byte {
	b := make([]byte, 0, readRequestIDBytes)
	b = binary.BigEndian.AppendUint64(b, r.nonce)
	return binary.BigEndian.AppendUint64(b, r.round)
}

// confirmed handles a ReadIndex response.
func (r *readRounds) confirmed(rs raft.ReadState) {
	requestID := rs.RequestCtx
	if len(requestID) != readRequestIDBytes || binary.BigEndian.Uint64(requestID) != r.nonce {
		return
	}

	attempt := binary.BigEndian.Uint64(requestID[8:])
	r.inRound = r.complete(r.inRound, attempt, Index(rs.Index))
	r.queued = r.complete(r.queued, attempt, Index(rs.Index)) // it may hold reads that wait for a retry
	if attempt == r.round || len(r.inRound) == 0 {
		r.active = false
	}
}

// complete confirms the reads that arrived before the given attempt, and returns the others.
func (r *readRounds) complete(list []waitingRead, attempt uint64, index Index) []waitingRead {
	kept := list[:0]
	for _, rd := range list {
		if rd.first == 0 || rd.first > attempt {
			kept = append(kept, rd)
			continue
		}
		r.events = append(r.events, ReadEvent{ID: rd.id, Index: index})
	}
	return kept
}

// postpone keeps a follower's request until the leader has committed in its term, because its commit
// index may be stale until then. Raft would do that too, but without a bound, and not if there is
// only one voter. The request replaces the follower's earlier one, whose reads it covers.
func (r *readRounds) postpone(m *pb.Message) {
	r.postponed = slices.DeleteFunc(r.postponed, func(old *pb.Message) bool { return old.GetFrom() == m.GetFrom() })
	r.postponed = append(r.postponed, m)
}

// resume steps the postponed requests once the leader is active. Step drops them if it no longer leads.
func (r *readRounds) resume(c *Core) {
	if len(r.postponed) == 0 || (c.isLeader() && !c.leaderActive()) {
		return
	}

	requests := r.postponed
	r.postponed = nil
	for _, m := range requests {
		c.Step(m)
	}
}

// settle requeues the reads of the current ReadIndex round if the leader or term has changed.
func (r *readRounds) settle(c *Core) {
	if r.active && (r.leader != ReplicaID(c.soft.Lead) || r.term != c.hard.Term) {
		r.active = false
		r.queued = append(r.inRound, r.queued...)
		r.inRound = nil
	}
}

// tick retries the ReadIndex round and expires old reads. A leader does not retry: every
// heartbeat already carries its request, and raft would retain each attempt. The exception is a
// leader that has become the only voter, since no heartbeat response will end its round.
func (r *readRounds) tick(c *Core) {
	soleVoter := len(c.conf.Voters) == 1 && len(c.conf.VotersOutgoing) == 0
	if r.active && (!c.isLeader() || soleVoter) && c.ticks-r.sentAt >= readRetryTicks {
		r.active = false
		r.queued = append(r.inRound, r.queued...)
		r.inRound = nil
	}

	limit := c.ticks - readTimeoutElections*c.opts.ElectionTicks
	r.inRound = r.expire(c, r.inRound, limit)
	r.queued = r.expire(c, r.queued, limit)
	if len(r.inRound) == 0 && !c.isLeader() {
		r.active = false
	}
}

func (r *readRounds) expire(c *Core, list []waitingRead, limit int) []waitingRead {
	kept := list[:0]
	for _, rd := range list {
		if rd.since > limit {
			kept = append(kept, rd)
			continue
		}
		r.events = append(r.events, ReadEvent{ID: rd.id, Err: c.notLeader()})
	}
	return kept
}

func (r *readRounds) fail(err error) {
	for _, list := range [][]waitingRead{r.inRound, r.queued} {
		for _, rd := range list {
			r.events = append(r.events, ReadEvent{ID: rd.id, Err: Retry(err)})
		}
	}
	r.inRound = nil
	r.queued = nil
	r.active = false
}
