package metastore

import (
	"slices"

	"github.com/stelelog/stele/internal/enum"
	"github.com/stelelog/stele/raftlog"
)

// confirmRequest asks a metadata voter to check a claim that the sender's own state supports.
type confirmRequest struct {
	Nonce    [16]byte // random, unique to this request
	Epoch    uint64   // recovery epoch
	Replica  raftlog.ReplicaID
	Index    raftlog.Index // the voter's state must be at this index or later
	Voters   []raftlog.ReplicaID
	Outgoing []raftlog.ReplicaID // nonempty in a joint configuration
	Claim    Claim
}

// to returns a copy of q addressed to r.
func (q confirmRequest) to(r raftlog.ReplicaID) confirmRequest {
	q.Replica = r
	return q
}

// vote is a replica's verdict on a claim.
type vote byte

// These values are sent on the wire and must never be reused.
const (
	voteYes          vote = 1
	voteNo           vote = 2
	voteBehind       vote = 3 // has not applied the requested index
	voteHeld         vote = 4 // a forced recovery holds destruction
	voteWrongEpoch   vote = 5 // is in a different recovery epoch
	voteWrongVoters  vote = 6 // has a different set of voters
	voteWrongReplica vote = 7 // is not the replica that was addressed

	newestVote = voteWrongReplica
)

func (s vote) String() string {
	return enum.Name(s, "sent vote %d", "did not vote", "confirms", "denies", "is behind", "reports a hold on destruction",
		"is in a different recovery epoch", "has a different set of voters", "has a different replica ID")
}

// confirmResponse is a replica's response to a confirmRequest.
type confirmResponse struct {
	Nonce   [16]byte          // copied from the request
	Epoch   uint64            // the responder's recovery epoch
	Replica raftlog.ReplicaID // the responder
	Applied raftlog.Index     // lower bound of the checked state's index
	Vote    vote
}

// evaluate returns the vote of replica own, whose local check gave f.
func (q confirmRequest) evaluate(f claimCheck, own raftlog.ReplicaID) vote {
	switch {
	case q.Replica != own:
		return voteWrongReplica
	case q.Epoch != f.cluster.Epoch:
		return voteWrongEpoch
	case f.before < q.Index:
		return voteBehind
	case !sameReplicas(q.Voters, f.conf.Voters) || !sameReplicas(q.Outgoing, f.conf.VotersOutgoing):
		return voteWrongVoters
	case f.held:
		return voteHeld
	case !f.supported:
		return voteNo
	}
	return voteYes
}

// sameReplicas reports whether a and b have the same elements. It does not rely on raft's
// keeping them sorted.
func sameReplicas(a, b []raftlog.ReplicaID) bool {
	a, b = slices.Clone(a), slices.Clone(b)
	slices.Sort(a)
	slices.Sort(b)
	return slices.Equal(a, b)
}

// tally counts the responses to one confirmRequest. It does no I/O.
//
// It keeps only the first response of each voter in the request. A response does not count if
// its nonce, epoch or replica differs from the request's, or if its state is older.
type tally struct {
	request confirmRequest
	ballots map[raftlog.ReplicaID]ballot
}

// ballot is the result of polling one voter.
type ballot struct {
	replica raftlog.ReplicaID
	vote    vote   // 0 if the response does not count
	text    string // human-readable
}

func newTally(q confirmRequest) *tally {
	return &tally{request: q, ballots: map[raftlog.ReplicaID]ballot{}}
}

// record adds the response of voter from.
func (t *tally) record(from raftlog.ReplicaID, a confirmResponse) {
	q := t.request
	v := ballot{from, a.Vote, a.Vote.String()}
	switch {
	case a.Nonce != q.Nonce:
		v.vote, v.text = 0, "responded to a different request"
	case a.Vote == voteBehind || a.Vote == voteWrongEpoch || a.Vote == voteWrongVoters || a.Vote == voteWrongReplica:
		v.vote = 0
	case a.Epoch != q.Epoch:
		v.vote, v.text = 0, voteWrongEpoch.String()
	case a.Replica != from:
		v.vote, v.text = 0, voteWrongReplica.String()
	case a.Applied < q.Index:
		v.vote, v.text = 0, voteBehind.String()
	case a.Vote != voteYes && a.Vote != voteNo && a.Vote != voteHeld:
		v.vote = 0
	}
	t.add(v)
}

// recordFailure records that voter from did not respond.
func (t *tally) recordFailure(from raftlog.ReplicaID, why string) {
	t.add(ballot{replica: from, text: "did not respond (" + why + ")"})
}

func (t *tally) add(v ballot) {
	if _, twice := t.ballots[v.replica]; !twice && slices.Contains(t.all(), v.replica) {
		t.ballots[v.replica] = v
	}
}

// all returns the incoming and outgoing voters, without duplicates.
func (t *tally) all() []raftlog.ReplicaID {
	all := slices.Concat(t.request.Voters, t.request.Outgoing)
	slices.Sort(all)
	return slices.Compact(all)
}

// pending returns the voters that have no ballot yet.
func (t *tally) pending() (rest []raftlog.ReplicaID) {
	for _, r := range t.all() {
		if _, ok := t.ballots[r]; !ok {
			rest = append(rest, r)
		}
	}
	return rest
}

// voters returns a ballot for every voter, including pending ones.
func (t *tally) voters() (all []ballot) {
	for _, r := range t.all() {
		v, ok := t.ballots[r]
		if !ok {
			v = ballot{replica: r, text: "did not respond"}
		}
		all = append(all, v)
	}
	return all
}

// majority reports whether a majority voted yes, in both halves of a joint configuration.
func (t *tally) majority() bool {
	return isMajority(t.request.Voters, t.request.Outgoing, func(r raftlog.ReplicaID) bool { return t.ballots[r].vote == voteYes })
}

// refusal returns why the ballots do not confirm the claim, or "" if they do.
func (t *tally) refusal() ConfirmReason {
	parts := func(s vote) bool {
		for _, v := range t.ballots {
			if v.vote == s {
				return true
			}
		}
		return false
	}
	switch {
	case parts(voteNo):
		return ConfirmDissent
	case parts(voteHeld):
		return ConfirmHeld
	case !t.majority():
		return ConfirmNoMajority
	}
	return ""
}
