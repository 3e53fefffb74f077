package metastore

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/raftlog"
)

// caughtUpFacts holds the inputs of the caught-up decision, all sampled after the ReadIndex
// round that they describe.
type caughtUpFacts struct {
	Role   raftlog.Role
	Term   raftlog.Term
	Leader raftlog.ReplicaID // 0 if unknown

	// Round reports whether a ReadIndex request of this process succeeded. If so, it returned
	// RoundIndex in RoundTerm, SinceRound ago, which is also the last certain contact with the
	// leader.
	Round      bool
	RoundTerm  raftlog.Term
	RoundIndex raftlog.Index
	SinceRound time.Duration

	// Applied is the index that the state machine committed together with the effects. Raft's
	// own applied index can be ahead of it.
	Applied raftlog.Index
}

// caughtUp reports whether the local state is at least as new as a leader's was at some time
// since this process started. If not, it returns the reason.
//
// Only the index of a successful ReadIndex is a safe bound. Weaker tests accept stale state: a
// heartbeat's commit index is capped at the follower's match index, applied equals commit after
// every batch of a long catch-up, and raft's applied index can include entries that are still
// being applied.
//
// The round must be from the current term. A node that has since become leader must repeat it,
// and a leader's ReadIndex waits for the first commit of its term.
func (f caughtUpFacts) caughtUp(contact time.Duration) (ok bool, missing string) {
	switch {
	case f.Leader == 0:
		return false, "no leader is known"
	case f.Role == raftlog.RoleLeaderStarting:
		return false, "this node is the leader but has not committed an entry in its term"
	case !f.Round:
		return false, "no linearizable read has succeeded since startup"
	case f.RoundTerm != f.Term:
		return false, fmt.Sprintf("the last linearizable read was in term %d, but the current term is %d", f.RoundTerm, f.Term)
	case f.SinceRound > contact:
		return false, fmt.Sprintf("the last contact with the leader was %v ago", f.SinceRound)
	case f.Applied < f.RoundIndex:
		return false, fmt.Sprintf("applied index %d is behind read index %d", f.Applied, f.RoundIndex)
	}
	return true, ""
}

// lacksOnlyApplied reports whether the node will be caught up once the state machine reaches
// RoundIndex.
func (f caughtUpFacts) lacksOnlyApplied(contact time.Duration) bool {
	f.Applied = max(f.Applied, f.RoundIndex)
	ok, _ := f.caughtUp(contact)
	return ok
}
