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
	question hashQuestion // its Replica is ignored
	conf     raftlog.ConfState
	heard    map[raftlog.ReplicaID]hashVoice
}

// hashBallot is the result of polling one voter.
type hashVoice struct {
	has  bool
	odd  bool // the leader has the wrong node or epoch for this voter
	sum  digest
	said string // human-readable
}

func newHashTally(q hashQuestion, conf raftlog.ConfState) *hashTally {
	return &hashTally{question: q, conf: conf, heard: map[raftlog.ReplicaID]hashVoice{}}
}

// record adds the response of voter from, and reports whether it is final.
func (t *hashTally) hear(from raftlog.ReplicaID, a hashAnswer) bool {
	q := t.question
	q.Replica = from
	v := hashVoice{said: a.Has.String()}
	switch {
	case a.Has == hashPending:
		return false
	case a.Has == hashEpoch || a.Has == hashOther:
		v.odd = true
	case a.Has != hashHere:
	case a.hashQuestion != q:
		v.said = "responded to a different request"
	default:
		v.has, v.sum, v.said = true, a.Hash, fmt.Sprintf("has %x", a.Hash[:6])
	}
	t.note(from, v)
	return true
}

// recordFailure records that voter from will not respond.
func (t *hashTally) miss(from raftlog.ReplicaID, why string) {
	t.note(from, hashVoice{said: "did not respond (" + why + ")"})
}

func (t *hashTally) note(from raftlog.ReplicaID, v hashVoice) {
	if _, twice := t.heard[from]; !twice && slices.Contains(t.voters(), from) {
		t.heard[from] = v
	}
}

// voters returns the incoming and outgoing voters, without duplicates.
func (t *hashTally) voters() []raftlog.ReplicaID {
	all := slices.Concat(t.conf.Voters, t.conf.VotersOutgoing)
	slices.Sort(all)
	return slices.Compact(all)
}

// recordUnknownVoter records that no member in the leader's state has the replica from.
func (t *hashTally) missNowhere(from raftlog.ReplicaID) {
	t.note(from, hashVoice{said: "does not belong to a member", odd: true})
}

// hasMismatch reports whether the leader's own corruption could explain a missing majority.
func (t *hashTally) isOdd() bool {
	for _, v := range t.heard {
		if v.odd {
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
		if v := t.heard[r]; v.has {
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
func (t *hashTally) said(r raftlog.ReplicaID) string {
	if v, ok := t.heard[r]; ok {
		return v.said
	}
	return "did not respond in time"
}
