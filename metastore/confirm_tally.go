package metastore

import (
	"slices"

	"github.com/stelelog/stele/internal/enum"
	"github.com/stelelog/stele/raftlog"
)

// confirmRequest asks a metadata voter to check a claim that the sender's own state supports.
type question struct {
	Nonce    [16]byte // random, unique to this request
	Epoch    uint64   // recovery epoch
	Replica  raftlog.ReplicaID
	Index    raftlog.Index // the voter's state must be at this index or later
	Voters   []raftlog.ReplicaID
	Outgoing []raftlog.ReplicaID // nonempty in a joint configuration
	Claim    Claim
}

// to returns a copy of q addressed to r.
func (q question) to(r raftlog.ReplicaID) question {
	q.Replica = r
	return q
}

// vote is a replica's verdict on a claim.
type says byte

// These values are sent on the wire and must never be reused.
const (
	saysYes    says = 1
	saysNo     says = 2
	saysBehind says = 3 // has not applied the requested index
	saysHeld   says = 4 // a forced recovery holds destruction
	saysEpoch  says = 5 // is in a different recovery epoch
	saysVoters says = 6 // has a different set of voters
	saysOther  says = 7 // is not the replica that was addressed

	newestSays = saysOther
)

func (s says) String() string {
	return enum.Name(s, "sent vote %d", "did not vote", "confirms", "denies", "is behind", "reports a hold on destruction",
		"is in a different recovery epoch", "has a different set of voters", "has a different replica ID")
}

// confirmResponse is a replica's response to a confirmRequest.
type testimony struct {
	Nonce   [16]byte          // copied from the request
	Epoch   uint64            // the responder's recovery epoch
	Replica raftlog.ReplicaID // the responder
	Applied raftlog.Index     // lower bound of the checked state's index
	Says    says
}

// evaluate returns the vote of replica own, whose local check gave f.
func (q question) judge(f finding, own raftlog.ReplicaID) says {
	switch {
	case q.Replica != own:
		return saysOther
	case q.Epoch != f.cluster.Epoch:
		return saysEpoch
	case f.before < q.Index:
		return saysBehind
	case !sameReplicas(q.Voters, f.conf.Voters) || !sameReplicas(q.Outgoing, f.conf.VotersOutgoing):
		return saysVoters
	case f.held:
		return saysHeld
	case !f.says:
		return saysNo
	}
	return saysYes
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
	question question
	heard    map[raftlog.ReplicaID]voice
}

// ballot is the result of polling one voter.
type voice struct {
	replica raftlog.ReplicaID
	counts  says   // 0 if the response does not count
	said    string // human-readable
}

func newTally(q question) *tally {
	return &tally{question: q, heard: map[raftlog.ReplicaID]voice{}}
}

// record adds the response of voter from.
func (t *tally) hear(from raftlog.ReplicaID, a testimony) {
	q := t.question
	v := voice{from, a.Says, a.Says.String()}
	switch {
	case a.Nonce != q.Nonce:
		v.counts, v.said = 0, "responded to a different request"
	case a.Says == saysBehind || a.Says == saysEpoch || a.Says == saysVoters || a.Says == saysOther:
		v.counts = 0
	case a.Epoch != q.Epoch:
		v.counts, v.said = 0, saysEpoch.String()
	case a.Replica != from:
		v.counts, v.said = 0, saysOther.String()
	case a.Applied < q.Index:
		v.counts, v.said = 0, saysBehind.String()
	case a.Says != saysYes && a.Says != saysNo && a.Says != saysHeld:
		v.counts = 0
	}
	t.note(v)
}

// recordFailure records that voter from did not respond.
func (t *tally) miss(from raftlog.ReplicaID, why string) {
	t.note(voice{replica: from, said: "did not respond (" + why + ")"})
}

func (t *tally) note(v voice) {
	if _, twice := t.heard[v.replica]; !twice && slices.Contains(t.all(), v.replica) {
		t.heard[v.replica] = v
	}
}

// all returns the incoming and outgoing voters, without duplicates.
func (t *tally) all() []raftlog.ReplicaID {
	all := slices.Concat(t.question.Voters, t.question.Outgoing)
	slices.Sort(all)
	return slices.Compact(all)
}

// pending returns the voters that have no ballot yet.
func (t *tally) silent() (rest []raftlog.ReplicaID) {
	for _, r := range t.all() {
		if _, ok := t.heard[r]; !ok {
			rest = append(rest, r)
		}
	}
	return rest
}

// voters returns a ballot for every voter, including pending ones.
func (t *tally) voters() (all []voice) {
	for _, r := range t.all() {
		v, ok := t.heard[r]
		if !ok {
			v = voice{replica: r, said: "did not respond"}
		}
		all = append(all, v)
	}
	return all
}

// majority reports whether a majority voted yes, in both halves of a joint configuration.
func (t *tally) majority() bool {
	return isMajority(t.question.Voters, t.question.Outgoing, func(r raftlog.ReplicaID) bool { return t.heard[r].counts == saysYes })
}

// refusal returns why the ballots do not confirm the claim, or "" if they do.
func (t *tally) refusal() ConfirmReason {
	said := func(s says) bool {
		for _, v := range t.heard {
			if v.counts == s {
				return true
			}
		}
		return false
	}
	switch {
	case said(saysNo):
		return ConfirmDissent
	case said(saysHeld):
		return ConfirmHeld
	case !t.majority():
		return ConfirmNoMajority
	}
	return ""
}
