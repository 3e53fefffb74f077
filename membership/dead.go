package membership

import (
	"fmt"
	"strings"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// judgement is the result of markDead.
type judgement struct {
	Marks []metastore.DeadMark
	// Spared lists the unresponsive voters that were not marked because no live majority would
	// remain. Alive of the Voters voters are responsive.
	Spared []raftlog.NodeID
	Alive  int
	Voters int
}

// markDead decides which members to mark dead. A leader marks none until it has led for
// DeadAfter, which gives every live member time to send a heartbeat.
//
// No voter is marked if that would leave fewer live voters than a majority (of either half of a
// joint configuration). The fault is then more likely the leader's, and marks would not restore
// a dead majority. Non-voters are marked regardless.
//
// Heartbeats are not synchronized, so members time out one by one on a leader that stops
// receiving. To avoid marking the first of them, a voter is marked only if a majority has had
// contact at least DeadAfter/2 later than it. This adds no delay on a healthy leader.
func markDead(f *Facts) judgement {
	var j judgement
	if !f.Leads || f.LedFor < f.Rules.DeadAfter {
		return j
	}

	noQuorum := !f.quorum(f.Conf, f.alive)
	for i := range f.Members {
		k := &f.Members[i]
		if k.Seat == SeatVoter {
			j.Voters++
			if f.alive(k) {
				j.Alive++
			}
		}

		if k.Liveness.Dead || f.alive(k) || k.Pending {
			continue
		}

		outlived := func(o *Known) bool { return o.Self || (f.alive(o) && o.Silent <= k.Silent-f.Rules.DeadAfter/2) }
		switch {
		case k.Seat != SeatVoter || f.quorum(f.Conf, outlived):
			j.Marks = append(j.Marks, metastore.DeadMark{Node: k.Node, Judged: k.Liveness.Stamp})
		case noQuorum:
			j.Spared = append(j.Spared, k.Node)
		}
	}
	return j
}

// String explains why voters were spared.
func (j judgement) String() string { return j.explain(new(Facts)) }

// explain is like String, with the names of the members that f has.
func (j judgement) explain(f *Facts) string {
	var spared []string
	for _, node := range j.Spared {
		spared = append(spared, f.nameOf(node))
	}
	return fmt.Sprintf("only %d of %d voters are responsive, which is not a majority: voters %s are not marked dead",
		j.Alive, j.Voters, strings.Join(spared, ", "))
}
