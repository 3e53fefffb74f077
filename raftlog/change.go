package raftlog

import (
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

var (
	// ErrChangePending rejects a configuration change while another one is unapplied or the
	// configuration is joint. It is returned with ErrRetry.
	ErrChangePending = errors.New("raftlog: another configuration change is in progress")
	// ErrNotActive rejects a configuration change because the leader has not yet applied an
	// entry of its term. It is returned with ErrRetry.
	ErrNotActive = errors.New("raftlog: the leader has not committed in its term yet")
)

// ChangeID identifies a configuration change. Choose it at random, and reuse it when retrying
// the same change. Group.ChangeMembers replaces a zero ID with a random one, and then does not
// recognize a retry.
type ChangeID [16]byte

func (id ChangeID) String() string { return hex.EncodeToString(id[:]) }

// Change describes a configuration change. A replica may appear in at most one list.
type Change struct {
	ID       ChangeID
	Learners []ReplicaID // new replicas to add, or voters to demote
	Voters   []ReplicaID // learners to promote; a voter must first be a learner
	Remove   []ReplicaID // voters or learners
	// MinVoters rejects the change if it would leave fewer voters. The leader checks it; it is
	// not stored in the log.
	MinVoters int
}

// ChangeError reports a change that is invalid in the current configuration. The change had no
// effect, and the error matches ErrRefused.
type ChangeError struct {
	Group   GroupID
	Replica ReplicaID // 0 if the reason concerns the whole change
	Reason  string
}

func (e *ChangeError) Error() string {
	if e.Replica == 0 {
		return fmt.Sprintf("raftlog: configuration change of %v: %s", e.Group, e.Reason)
	}
	return fmt.Sprintf("raftlog: configuration change of %v: %v %s", e.Group, e.Replica, e.Reason)
}

// Unwrap returns ErrRefused.
func (e *ChangeError) Unwrap() error { return ErrRefused }

// check validates the change against conf, which must not be joint. It is stricter than raft,
// which would remove unknown replicas, add voters with empty logs, and panic on removing the
// last voter.
func (ch *Change) check(group GroupID, conf ConfState, leader ReplicaID) error {
	refuse := func(r ReplicaID, reason string) error {
		return &ChangeError{Group: group, Replica: r, Reason: reason}
	}

	if ch.ID == (ChangeID{}) {
		return refuse(0, "missing change ID")
	}
	all := slices.Concat(ch.Learners, ch.Voters, ch.Remove)
	if len(all) == 0 {
		return refuse(0, "change is empty")
	}
	if len(all) > maxChanges {
		return refuse(0, fmt.Sprintf("change lists %d replicas, the maximum is %d", len(all), maxChanges))
	}
	for i, r := range all {
		if r == 0 || slices.Contains(all[:i], r) {
			return refuse(r, "is not a valid replica ID or is listed twice")
		}
	}

	// Check each replica's current role, and count the voters that the change leaves.
	left := len(conf.Voters) + len(ch.Voters)
	for _, r := range ch.Learners {
		switch {
		case slices.Contains(conf.Learners, r):
			return refuse(r, "is already a learner")
		case r == leader:
			return refuse(r, "is the leader and cannot be demoted; transfer leadership first")
		case slices.Contains(conf.Voters, r):
			left--
		}
	}
	for _, r := range ch.Voters {
		if !slices.Contains(conf.Learners, r) {
			return refuse(r, "cannot be promoted because it is not a learner")
		}
	}
	for _, r := range ch.Remove {
		switch {
		case r == leader:
			return refuse(r, "is the leader and cannot be removed; transfer leadership first")
		case slices.Contains(conf.Voters, r):
			left--
		case !slices.Contains(conf.Learners, r):
			return refuse(r, "cannot be removed because it is not in the configuration")
		}
	}

	if left <= 0 {
		return refuse(0, "change would leave no voter")
	}
	if left < ch.MinVoters {
		return refuse(0, fmt.Sprintf("change leaves %d voters, the minimum is %d", left, ch.MinVoters))
	}
	return nil
}

// maxChanges is the maximum number of replicas in one change.
const maxChanges = 64

// A configuration entry holds a raft ConfChangeV2 whose context is the ChangeID:
//
//	context  version 1 | id 16
//
// Sizes are in bytes. A context of another length or version has no ID. An entry without data
// leaves a joint configuration and needs no ID.
const changeVersion = 1

// encode returns the data of the entry. As raft requires, a change of several replicas uses a
// joint configuration, which is left explicitly.
func (ch *Change) encode() ([]byte, error) {
	cc := &pb.ConfChangeV2{Context: append([]byte{changeVersion}, ch.ID[:]...)}
	add := func(kind pb.ConfChangeType, ids []ReplicaID) {
		for _, r := range ids {
			cc.Changes = append(cc.Changes, &pb.ConfChangeSingle{Type: kind.Enum(), NodeId: new(uint64(r))})
		}
	}

	// Removals come last so that no intermediate configuration lacks voters.
	add(pb.ConfChangeAddNode, ch.Voters)
	add(pb.ConfChangeAddLearnerNode, ch.Learners)
	add(pb.ConfChangeRemoveNode, ch.Remove)

	how := pb.ConfChangeTransitionAuto
	if len(cc.Changes) > 1 {
		how = pb.ConfChangeTransitionJointExplicit
	}
	cc.Transition = how.Enum()
	return proto.Marshal(cc)
}

// changeIDOf returns the ID in the context of cc, if there is one.
func changeIDOf(cc *pb.ConfChangeV2) (ChangeID, bool) {
	context := cc.GetContext()
	if len(context) != 1+len(ChangeID{}) || context[0] != changeVersion {
		return ChangeID{}, false
	}
	return ChangeID(context[1:]), true
}
