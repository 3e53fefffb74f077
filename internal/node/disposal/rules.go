// Package disposal begins and cancels the decommissions of members whose disks are disposable.
//
// It only decides who drains. The planner moves the replicas and the membership controller removes
// the member, as for an operator's decommission without force, so their guards apply: no copy goes
// before its successor exists, and three voters never become fewer. Every decision is committed with
// metastore.Store.ChangeMember, which fails if another node has decided meanwhile.
//
// Each member runs one [Agent], on one goroutine. A member that stops waits for its removal with a [HandOver].
package disposal

import (
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

const (
	// fewestMembers stay, whoever stops or dies, once the cluster has had that many voters.
	fewestMembers = 3
	// removeAfter is how long a dead member without replicas stays one. A machine that returns
	// sooner, as after a network split, needs no restart.
	removeAfter = 10 * time.Minute
)

// checkRemaining returns an error unless enough live members would stay without the one that leaves.
func checkRemaining(members []metastore.Member, voters int, topics []metastore.Topic, leaving raftlog.NodeID) error {
	var staying, mayVote int
	for _, m := range members {
		if m.Node == leaving || m.Liveness.Down() || m.Liveness.Draining() {
			continue
		}
		staying++
		if !m.Liveness.Observer {
			mayVote++
		}
	}

	fewest := fewestMembers
	if standing.MayLeaveOneVoter(voters) {
		fewest = 1
	}
	if mayVote < fewest {
		return fmt.Errorf("%d other live members that may vote would stay, but %d must: add a node", mayVote, fewest)
	}

	for _, t := range topics {
		required := standing.RequiredReplicas(&t)
		if t.State.Kept() && staying < required {
			return fmt.Errorf("%d other live members would stay, but topic %q has %d replicas: add a node", staying, t.Name, required)
		}
	}
	return nil
}

// sparesLearner reports whether the metadata keeps its quorum without a learner that has got a vote and does not
// know it yet. That vote may be an additional one, or have been taken from any voter.
func sparesLearner(members []metastore.Member, voters []raftlog.ReplicaID) bool {
	live := 0
	for _, m := range members {
		if slices.Contains(voters, m.Replica) && !m.Liveness.Down() {
			live++
		}
	}
	return live-1 > len(voters)/2
}

// process is what a node knows about itself beyond the metadata.
type process struct {
	disposable bool // by its configuration
	backlog    bool // it has accepted records that are only on its disk
	stopping   bool
	mayLeave   bool // it is stopping, and is empty or enough members would stay
}

// desired returns the status that a node should give its own member record.
func desired(l metastore.Liveness, p process) metastore.Liveness {
	if l.Leaving() {
		return l
	}

	// A disposable member is removed without a report of its backlog, so it must have none. Once it
	// is marked, Accept acknowledges nothing that is only on its disk.
	l.Disposable = p.disposable && (l.Disposable || !p.backlog)

	switch {
	case l.Automatic && !p.stopping: // it has restarted, or only seemed dead
		l.Departure = metastore.Stays
		l.Automatic = false
	case p.mayLeave && !l.Draining():
		l.Departure = metastore.Drains
		l.Automatic = l.Disposable
	}
	return l
}

// abandoned reports whether a member is one whose decommission the leader may begin.
func abandoned(l metastore.Liveness, deadFor time.Duration, replicas uint64) bool {
	return l.Disposable && l.Dead && !l.Draining() && deadFor >= removeAfter && replicas == 0
}
