package metastore

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/raftlog"
)

// hashTally counts the voters' hashes for one index. It does no I/O.
//
// It keeps only the first final response of each voter in the configuration. A response does
// not count if its nonce, index, epoch or replica differs from the request's.
type hashTally struct {
	request hashRequest // its Replica is ignored
	conf    raftlog.ConfState
	ballots map[raftlog.ReplicaID]hashBallot
}

// hashBallot is the result of polling one voter.
type hashBallot struct {
	has      bool
	mismatch bool // the leader has the wrong node or epoch for this voter
	sum      digest
	text     string // human-readable
}

func newHashTally(q hashRequest, conf raftlog.ConfState) *hashTally {
	return &hashTally{request: q, conf: conf, ballots: map[raftlog.ReplicaID]hashBallot{}}
}

// record adds the response of voter from, and reports whether it is final.
func (t *hashTally) record(from raftlog.ReplicaID, a hashResponse) bool {
	q := t.request
	q.Replica = from
	v := hashBallot{text: a.Has.String()}
	switch {
	case a.Has == hashPending:
		return false
	case a.Has == hashEpoch || a.Has == hashOther:
		v.mismatch = true
	case a.Has != hashHere:
	case a.hashRequest != q:
		v.text = "responded to a different request"
	default:
		v.has = true
		v.sum = a.Hash
		v.text = fmt.Sprintf("has %x", a.Hash[:6])
	}

	t.add(from, v)
	return true
}

// recordFailure records that voter from will not respond.
func (t *hashTally) recordFailure(from raftlog.ReplicaID, why string) {
	t.add(from, hashBallot{text: "did not respond (" + why + ")"})
}

func (t *hashTally) add(from raftlog.ReplicaID, v hashBallot) {
	if _, twice := t.ballots[from]; !twice && slices.Contains(t.voters(), from) {
		t.ballots[from] = v
	}
}

// voters returns the incoming and outgoing voters, without duplicates.
func (t *hashTally) voters() []raftlog.ReplicaID {
	all := slices.Concat(t.conf.Voters, t.conf.VotersOutgoing)
	slices.Sort(all)
	return slices.Compact(all)
}

// recordUnknownVoter records that no member in the leader's state has the replica from.
func (t *hashTally) recordUnknownVoter(from raftlog.ReplicaID) {
	t.add(from, hashBallot{text: "does not belong to a member", mismatch: true})
}

// hasMismatch reports whether the leader's own corruption could explain a missing majority.
func (t *hashTally) hasMismatch() bool {
	for _, v := range t.ballots {
		if v.mismatch {
			return true
		}
	}
	return false
}

// agreed returns the majority's hash and the replicas that have it.
func (t *hashTally) agreed() (sum digest, who []raftlog.ReplicaID, ok bool) {
	for sum, who := range t.hashes() {
		if majorityOf(who, t.conf) {
			return sum, who, true
		}
	}
	return digest{}, nil, false
}

// hashes maps each hash to the sorted replicas that have it.
func (t *hashTally) hashes() map[digest][]raftlog.ReplicaID {
	all := map[digest][]raftlog.ReplicaID{}
	for _, r := range t.voters() {
		if v := t.ballots[r]; v.has {
			all[v.sum] = append(all[v.sum], r)
		}
	}
	return all
}

// outcome returns the result of the round.
func (t *hashTally) outcome() StateHashOutcome {
	if _, _, ok := t.agreed(); ok {
		return StateHashAgreed
	}
	if len(t.hashes()) > 1 {
		return StateHashSplit
	}
	return StateHashNoMajority
}

// describe returns a voter's response in human-readable form.
func (t *hashTally) describe(r raftlog.ReplicaID) string {
	if v, ok := t.ballots[r]; ok {
		return v.text
	}
	return "did not respond in time"
}
