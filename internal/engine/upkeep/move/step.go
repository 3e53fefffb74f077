package move

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/text/enum"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A move replaces one replica with one on another node. The metadata holds the desired state,
// the partition's target. The group's leader takes one step at a time from its configuration
// toward that target. Steps need no memory of earlier ones, so leader changes and failed steps
// do not matter.
//
//	target        configuration       next step
//	add N for O   {A B O}             add N as a learner
//	              {A B O} + N         wait for N to copy the log and catch up
//	              {A B O} + N         if O leads, transfer to A or B; then swap
//	              {A B O}{A B N}      wait for the group to leave the joint configuration
//	              {A B N}             finish the move in the metadata
//	none          {A B N}             none; O's node detaches its replica
//
// If O leads and is the only replica, or the others have full disks, N first becomes another
// voter, then takes over, and then O is removed.
//
// A partition with one replica avoids a configuration of two voters; see pair.go.
//
// If the destination dies or drains, the learner is removed and the move canceled.
//
// A move is canceled only while N is in no configuration. It finishes only when no quorum can
// revert to a configuration with O (ConfSafe), because O's node then detaches it permanently.

// Phase is the stage of a replica move. It has the values of topic.MovePhase.
type Phase uint8

const (
	phaseStarted Phase = iota + 1
	phaseFills
	phaseSwaps
	phaseFinished
	phaseCancelled
)

func (p Phase) String() string {
	return enum.Name(p, "phase(%d)", "unknown", "started", "fills", "swaps", "finished", "cancelled")
}

// destination is the state of a move's destination node. A pair has the higher state of its two.
type destination uint8

const (
	destinationAlive   destination = iota
	destinationDead                // dead for less than lostAfter, or awaited; see awaitsDestination
	destinationLost                // dead for lostAfter
	destinationLeaving             // draining, or not a member
	destinationStuck               // alive, but the move has been stuck for lostAfter
	destinationYields              // the move is in the way of a more urgent one; see yields
)

// moveFacts is the state of a move and its raft group, from which stepOf chooses the next step.
type moveFacts struct {
	self         storage.ReplicaID
	conf         storage.ConfState   // as of the applied index
	safe         bool                // a quorum knows durably that conf is committed
	unsettled    []storage.ReplicaID // voters that may not know that, except those given up
	orphans      []storage.ReplicaID // learners that the metadata has permanently dropped
	target       *metastore.Target
	destination  destination
	survivor     storage.ReplicaID // see survivorOf
	caughtUp     bool              // each new replica keeps up with the leader
	needsPair    bool              // the new replica gets its vote only together with another
	unproven     bool              // see Mover.unproven
	successor    bool              // another voter is responsive and could lead
	declined     bool              // all such voters have full disks, so they decline a transfer
	replacesLost bool              // the new replica's node replaces the old one's, whose disk is lost
	contested    bool              // replacesLost, but the old replica still responds
	storeLoading bool              // the old replica must stay until its store serves elsewhere
	removal      removalFacts
}

// moveStep is what a leader does next.
type moveStep uint8

const (
	stepNone     moveStep = iota // nothing to do
	stepWait                     // wait for the group or a node
	stepChange                   // change the configuration
	stepTransfer                 // transfer leadership
	stepFinish                   // finish the move in the metadata
	stepCancel                   // cancel the move in the metadata
	stepPause                    // record in the metadata that the move waits for a second destination
	stepResume                   // record in the metadata that it does not
	stepKeepOne                  // record in the metadata that a pair goes on with one replica
)

func (s moveStep) String() string {
	return enum.Name(s, "step(%d)", "none", "wait", "change", "transfer", "finish", "cancel", "pause", "resume", "keep")
}

// nextStep is a step with its arguments.
type nextStep struct {
	step    moveStep
	phase   Phase
	change  raftlog.Change    // without an ID
	to      storage.ReplicaID // the replica to keep, or the target of a transfer; 0 for the most up-to-date voter
	removed storage.ReplicaID // the replica that left, when a removal finishes
	why     string
}

// stepOf returns the next step of a move. It is pure.
func stepOf(f *moveFacts) nextStep {
	switch {
	case len(f.conf.VotersOutgoing) > 0:
		return nextStep{step: stepWait, phase: phaseSwaps, why: "leaving the joint configuration"}
	case !f.safe:
		return nextStep{step: stepWait, why: "waiting for a quorum to learn of the configuration"}
	case f.target == nil && len(f.orphans) > 0:
		return nextStep{step: stepChange, change: raftlog.Change{Remove: f.orphans}, why: "removing unassigned learners"}
	case f.target == nil:
		return nextStep{}
	case !f.target.Adds():
		return f.stepOfRemoval()
	case slices.Contains(f.conf.Voters, f.target.Add.Replica):
		return f.stepOfVoter()
	case f.target.Second.Replica != 0:
		return f.stepOfPair()
	case slices.Contains(f.conf.Learners, f.target.Add.Replica):
		return f.stepOfLearner()
	}

	// The new replica is in no configuration, so the move can still be canceled.
	switch f.destination {
	case destinationLost, destinationLeaving, destinationStuck, destinationYields:
		return nextStep{step: stepCancel, phase: phaseCancelled, why: f.destination.String()}
	case destinationDead:
		return nextStep{step: stepWait, phase: phaseStarted, why: f.destination.String()}
	}
	add := raftlog.Change{Learners: []storage.ReplicaID{f.target.Add.Replica}}
	return nextStep{step: stepChange, phase: phaseStarted, change: add, why: "adding the new replica as a learner"}
}

// stepOfVoter returns the next step of a move whose new replica is a voter.
func (f *moveFacts) stepOfVoter() nextStep {
	old := f.target.Remove
	switch {
	case old == 0:
		return nextStep{step: stepFinish, phase: phaseFinished, why: "the new replica has been added"}
	case !f.isMember(old):
		return nextStep{step: stepFinish, phase: phaseFinished, why: "the new replica has replaced the old one"}
	case old == f.self && f.successor && !f.declined && !f.caughtUp: // the new replica may have died
		return nextStep{step: stepTransfer, phase: phaseSwaps, why: "transferring leadership away from the old replica"}
	case old == f.self:
		return nextStep{
			step:  stepTransfer,
			phase: phaseSwaps,
			to:    f.target.Add.Replica,
			why:   "transferring leadership away from the old replica",
		}
	case f.replacesLost && !f.settledBut(old):
		return nextStep{
			step:  stepWait,
			phase: phaseSwaps,
			why:   "waiting for a voter to learn of the last configuration change",
		}
	}
	return nextStep{
		step:   stepChange,
		phase:  phaseSwaps,
		change: raftlog.Change{Remove: []storage.ReplicaID{old}},
		why:    "removing the old replica",
	}
}

// stepOfLearner returns the next step of a move whose new replica is a learner.
func (f *moveFacts) stepOfLearner() nextStep {
	add := f.target.Add.Replica
	old := f.target.Remove
	switch f.destination {
	case destinationLost, destinationLeaving, destinationStuck, destinationYields:
		back := raftlog.Change{Remove: []storage.ReplicaID{add}}
		return nextStep{step: stepChange, phase: phaseCancelled, change: back, why: f.destination.String()}
	case destinationDead:
		return nextStep{step: stepWait, phase: phaseFills, why: f.destination.String()}
	}

	swap := raftlog.Change{Voters: []storage.ReplicaID{add}}
	switch {
	case f.target.Waits && f.needsPair:
		return nextStep{}
	case f.target.Waits:
		return nextStep{step: stepResume, phase: phaseFills, why: "the partition is to have two voters"}
	case !f.caughtUp:
		return nextStep{step: stepWait, phase: phaseFills, why: "the new replica is not caught up"}
	case f.needsPair:
		return nextStep{step: stepPause, phase: phaseFills, why: "the new replica waits for a third one, or for a vote on the metadata"}
	case f.storeLoading:
		return nextStep{step: stepWait, phase: phaseFills, why: "the store has not loaded on the new replica"}
	case f.contested:
		return nextStep{step: stepWait, phase: phaseSwaps, why: "the node being replaced is still responding"}
	case old == f.self && f.declined: // only the new replica can take over
	case old == f.self && f.successor:
		return nextStep{step: stepTransfer, phase: phaseSwaps, why: "transferring leadership away from the old replica"}
	case old == f.self && len(f.conf.Voters) > 1:
		return nextStep{
			step:  stepWait,
			phase: phaseSwaps,
			why:   "the old replica is the leader, and no other voter is responding",
		}
	case f.replacesLost && !f.settledBut(old):
		return nextStep{
			step:  stepWait,
			phase: phaseSwaps,
			why:   "waiting for a voter to learn of the last configuration change",
		}
	case old != f.self && f.isMember(old):
		swap.Remove = []storage.ReplicaID{old}
		return nextStep{step: stepChange, phase: phaseSwaps, change: swap, why: "the new replica replaces the old one"}
	}
	return nextStep{step: stepChange, phase: phaseSwaps, change: swap, why: "promoting the new replica to voter"}
}

func (f *moveFacts) isMember(r storage.ReplicaID) bool {
	return r != 0 && (slices.Contains(f.conf.Voters, r) || slices.Contains(f.conf.Learners, r))
}

// settledBut reports whether all voters except the departing one know of the last configuration
// change, so that a quorum does even after another failure. It is required only after a disk
// loss. Otherwise raft's rules suffice, and a voter that is down must not block moves.
func (f *moveFacts) settledBut(goes storage.ReplicaID) bool {
	return !slices.ContainsFunc(f.unsettled, func(r storage.ReplicaID) bool { return r != goes })
}

func (d destination) String() string {
	switch d {
	case destinationAlive:
		return "the destination is alive"
	case destinationDead:
		return "the destination is dead"
	case destinationLost:
		return "the destination has been dead for too long"
	case destinationLeaving:
		return "the destination is leaving the cluster"
	case destinationStuck:
		return "the move has been stuck for too long"
	case destinationYields:
		return "a replica on a disposable node must be replaced first"
	}
	return fmt.Sprintf("destination(%d)", uint8(d))
}
