package move

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Two voters stop if either fails. A partition that grows with its cluster therefore goes from one voter to
// three in one joint change, which survives the death of either new replica.
//
//	target            configuration    next step
//	add B             {A} + B          once B has caught up, record that the move waits
//	add B, waiting    {A} + B          the planner adds C if a node can take it; else see mayWait
//	add B and C       {A} + B          add C as a learner
//	                  {A} + B C        once both have caught up, promote both
//	                  {A}{A B C}       wait for the group to leave the joint configuration
//	                  {A B C}          finish the move in the metadata
//
// A move with two destinations is called a pair. If it loses one, it goes on with the other, whose copy may be the
// only one besides that of the voter.
//
// While a move waits, writes are acknowledged on one disk. That is worth it only as long as the cluster would survive
// the death of B, so B gets its vote alone once the metadata has several voters and no third copy is coming.

// thirdWithin is how long a complete copy waits for the planner to add a third. The planner may have no slot for the
// pair, or find no room for it.
const thirdWithin = 30 * time.Second

// addedBy returns the replicas that a move, which may be nil, adds.
func addedBy(target *metastore.Target) (ids []storage.ReplicaID) {
	for _, a := range target.Added() {
		ids = append(ids, a.Replica)
	}
	return ids
}

// needsPair reports whether the move of the partition p of t would make a second voter that nobody needs.
func needsPair(t *metastore.Topic, p metastore.Partition, members []metastore.Member) bool {
	addsSecond := len(p.Replicas) == 1 && len(p.Target.Added()) == 1 && p.Target.Remove == 0
	if !addsSecond || t.MinReplicas != 1 { // any other topic has asked for its replicas
		return false
	}

	// The replica of a member that goes can be handed only to a voter, and a disposable one may go at any time.
	sourceDrains := slices.ContainsFunc(members, func(m metastore.Member) bool {
		return m.Node == p.Replicas[0].Node && m.Liveness.Draining()
	})
	return !sourceDrains && !status.AnyDisposable(members)
}

// mayWait reports whether the second replica of p may still go without a vote. The metadata has that many voters, and
// the copy has been complete for copiedFor.
func mayWait(p metastore.Partition, members []metastore.Member, voters int, copiedFor time.Duration) bool {
	mayBeThird := func(m metastore.Member) bool {
		_, holds := p.On(m.Node)
		return !holds && m.Liveness.TakesReplicas()
	}
	return voters == 1 || (copiedFor < thirdWithin && slices.ContainsFunc(members, mayBeThird))
}

// needsPair reports whether the new replica of r, whose copy has been complete for copiedFor, gets no vote alone.
func (mv *Mover) needsPair(r *local.Replica, place metastore.Partition, copiedFor time.Duration) bool {
	meta := mv.Env.Meta
	if len(place.Replicas) != 1 || meta.ClusterVersion() < since.PairedMoves {
		return false
	}

	members := meta.Members()
	t, err := meta.TopicByIncarnation(r.Incarnation)
	if err != nil || !needsPair(&t, place, members) || !mayWait(place, members, len(meta.GroupStatus().Conf.Voters), copiedFor) {
		return false
	}

	// A system topic cannot be resized, and must be as durable as the topics whose transactions and offsets it holds.
	return !t.IsSystem() || !slices.ContainsFunc(meta.Topics(), wantsTwo)
}

// wantsTwo reports whether t is to have several voters, or has them in a partition that was added on two nodes.
func wantsTwo(t metastore.Topic) bool {
	hasTwo := func(p metastore.Partition) bool { return len(p.Replicas) > 1 }
	return t.State.Kept() && (standing.RequiredReplicas(&t) > 1 || slices.ContainsFunc(t.Partitions, hasTwo))
}

// survivorOf returns the replica that a pair keeps if it is given up: of those whose nodes are not lost, the one with
// the longest log. It returns 0 if there is none.
func survivorOf(notLost []storage.ReplicaID, progress []raftlog.Progress) (survivor storage.ReplicaID) {
	var longest storage.Index
	for _, p := range progress {
		if slices.Contains(notLost, p.Replica) && p.Match > longest {
			survivor = p.Replica
			longest = p.Match
		}
	}

	// Its copy may be on its way.
	if survivor == 0 && len(notLost) == 1 {
		return notLost[0]
	}
	return survivor
}

// unproven reports whether the destinations of a pair wait for their first votes on the metadata. Until then they
// may be failing at each start, and the cluster survives the death of both.
func (mv *Mover) unproven(target *metastore.Target) bool {
	if target.Second.Replica == 0 || len(mv.Env.Meta.GroupStatus().Conf.Voters) > 1 {
		return false
	}
	return !mv.liveness(target.Add.Node).Observer && !mv.liveness(target.Second.Node).Observer
}

// rests reports whether the move of r waits, and has no step until the metadata changes or its destination is
// lost. Every partition of a node with an observer may be in that state for good, so such a move is not polled.
func (mv *Mover) rests(r *local.Replica) bool {
	place := r.Where()
	if place.Target == nil || !place.Target.Waits || !r.Lead.Load().Learners || !mv.needsPair(r, place, 0) {
		return false
	}

	// Another member's vote on the metadata would end the wait, and does not wake the mover.
	mayVote := func(m metastore.Member) bool { return m.Node != mv.Env.Node && !m.Liveness.Observer }
	if slices.ContainsFunc(mv.Env.Meta.Members(), mayVote) {
		return false
	}

	to := place.Target.Add.Node
	return mv.destination(to) <= destinationDead || mv.awaits(r, place, to, mv.copies())
}

// stepOfPair returns the next step of a move whose two new replicas have no vote yet.
func (f *moveFacts) stepOfPair() nextStep {
	learners := slices.DeleteFunc(addedBy(f.target), func(r storage.ReplicaID) bool { return !f.isMember(r) })
	absent := slices.DeleteFunc(addedBy(f.target), f.isMember)

	abandoned := f.destination > destinationDead
	unwanted := slices.DeleteFunc(slices.Clone(learners), func(r storage.ReplicaID) bool { return r == f.survivor })
	switch {
	case abandoned && len(unwanted) > 0:
		return nextStep{step: stepChange, phase: phaseFills, change: raftlog.Change{Remove: unwanted}, why: f.destination.String()}
	case abandoned && f.survivor != 0:
		return nextStep{step: stepKeepOne, phase: phaseFills, to: f.survivor, why: f.destination.String()}
	case abandoned:
		return nextStep{step: stepCancel, phase: phaseCancelled, why: f.destination.String()}
	case f.destination == destinationDead:
		return nextStep{step: stepWait, phase: phaseFills, why: f.destination.String()}
	case len(absent) > 0:
		add := raftlog.Change{Learners: absent}
		return nextStep{step: stepChange, phase: phaseStarted, change: add, why: "adding the new replicas as learners"}
	case !f.caughtUp:
		return nextStep{step: stepWait, phase: phaseFills, why: "a new replica is not caught up"}
	case f.unproven:
		return nextStep{step: stepWait, phase: phaseSwaps, why: "the new nodes have no vote on the metadata yet"}
	}

	promote := raftlog.Change{Voters: learners}
	return nextStep{step: stepChange, phase: phaseSwaps, change: promote, why: "promoting both new replicas to voters"}
}
