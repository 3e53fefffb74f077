// Package standing says how far the cluster may rely on a member and on its copies. The planner, the
// rules for votes, the in-sync check, the check before a stop and the list of problems share these
// answers. All functions are pure.
//
// Automatic moves have these aims, and none harms an earlier one for a later one:
//
//	aim                                         may a member on probation receive the copy?
//	1 save a majority from stopping disks       yes
//	2 fill no disk, and relieve full ones       yes
//	3 replace stopping, lost and missing copies yes
//	4 keep majorities on fixed members          it is never fixed
//	5 spread over zones                         if the group then survives the loss of any zone
//	6 relieve nearly full disks                 if recent members keep a minority
//	7 balance                                   no
//
// Even a minority is too much for balance. If the new D takes B's copy of {A, B, C}, a rollout kills A,
// and D crashes, then only C remains. Votes on the metadata follow aims 1, 3, 4 and 5.
package standing

import (
	"cmp"
	"slices"
	"time"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

const (
	// Probation is how long a disposable member must stay up before it gets replicas for balance.
	Probation = 30 * time.Minute
	// startSkew is the difference in age up to which members have started together.
	startSkew = 10 * time.Second
)

// Facts are what a member reports of itself. The field names are part of the wire format.
type Facts struct {
	// Age is the monotonic time since the member started, joined or was last taken for dead.
	Age time.Duration `json:",omitempty"`
	// Stopping says that a disposable member was told to stop, whether or not it can leave.
	Stopping bool `json:",omitempty"`
	// Disposable is the member's setting, which the metadata records later.
	Disposable bool `json:",omitempty"`
}

// Standing is what follows from the Facts of a disposable member. The zero value restricts nothing.
// It is that of members that are known to be fixed.
type Standing struct {
	// Managed says that the member knows these rules, so it does not wait for a vote that they withhold.
	Managed   bool
	Stopping  bool
	Probation bool
	Recent    bool // it is on probation, and has less than half of the oldest member's age
	Unknown   bool // it has not reported, and is taken for recent

	// Unmarked is the only field for a member that the metadata does not mark as disposable. It says that
	// the mark may be yet to come: the member reports that it is disposable, or has not reported.
	Unmarked bool
}

// Members has the Standing of each member that is or may be disposable.
type Members map[raftlog.NodeID]Standing

// Of judges the members by the facts that they have reported.
func Of(members []metastore.Member, reported map[raftlog.NodeID]Facts) Members {
	var oldest time.Duration
	for _, m := range members {
		if facts, ok := reported[m.Node]; ok {
			oldest = max(oldest, facts.Age)
		}
	}

	all := Members{}
	for _, m := range members {
		facts, known := reported[m.Node]
		if !m.Liveness.Disposable && (facts.Disposable || !known) {
			all[m.Node] = Standing{Unmarked: true}
		}

		if !m.Liveness.Disposable {
			continue
		}

		probation := facts.Age < Probation
		younger := facts.Age < oldest/2 && facts.Age < oldest-startSkew
		all[m.Node] = Standing{
			Managed:   true,
			Stopping:  facts.Stopping,
			Probation: probation,
			Recent:    !known || (probation && younger),
			Unknown:   !known,
		}
	}
	return all
}

// A Copy is what a caller knows of one voting replica, of a partition or of the metadata.
type Copy struct {
	Member   metastore.Liveness
	Down     bool // the member does not respond, by the caller's best evidence
	Stopping bool // the member has said so
	Behind   bool // the replica has not caught up, or its member is not ready
}

// Copy returns what the metadata and the standing of m say of its replicas.
func (s Members) Copy(m metastore.Member) Copy {
	return Copy{
		Member:   m.Liveness,
		Down:     m.Liveness.Down(),
		Stopping: s[m.Node].Stopping,
	}
}

// A State is how far a group can count on a copy.
type State uint8

// The states of a copy, from the worst.
const (
	Down     State = iota // its member does not respond
	Stopping              // its member may be killed at any moment
	Behind                // it has yet to catch up
	Draining              // an operator removes its member, which keeps the copy until it is replaced
	Counts
)

// State is the one rule for which copies a group can count on.
func (c Copy) State() State {
	switch {
	case c.Down:
		return Down
	case c.Stopping, c.Member.Automatic:
		return Stopping
	case c.Behind:
		return Behind
	case c.Member.Draining():
		return Draining
	}
	return Counts
}

// Serves reports whether the copy can be part of a majority while another node restarts.
func (s State) Serves() bool { return s >= Draining }

// ForcedOut reports whether an operator has given up a dead member and its copies, by forcing its decommission
// or by replacing it. Only a replaced member is marked as leaving while it still has replicas.
func ForcedOut(l metastore.Liveness) bool { return l.Dead && (l.Departure.Forced() || l.Leaving()) }

// Majority reports whether most of a group's copies satisfy ok.
func Majority[C comparable](copies []C, ok func(C) bool) bool {
	n := 0
	for _, c := range copies {
		if ok(c) {
			n++
		}
	}
	return n > len(copies)/2
}

// Preferred returns the partitions of t that records without a key should go to: those with a majority of
// replicas on members that are not marked dead. If that is true of all partitions or of none, it returns nil.
//
// Use the result only while the metadata has a leader. Without one, a member that is back keeps its mark.
func Preferred(members []metastore.Member, t *metastore.Topic) []uint32 {
	var dead []raftlog.NodeID
	for i := range members {
		if members[i].Liveness.Dead {
			dead = append(dead, members[i].Node)
		}
	}
	if len(dead) == 0 {
		return nil
	}

	var preferred []uint32
	alive := func(a metastore.Assignment) bool { return !slices.Contains(dead, a.Node) }
	for i := range t.Partitions {
		if Majority(t.Partitions[i].Replicas, alive) {
			preferred = append(preferred, uint32(i))
		}
	}
	if len(preferred) == len(t.Partitions) {
		return nil
	}
	return preferred
}

// RequiredReplicas returns the number of members that t needs. A count that follows the cluster may fall to that.
func RequiredReplicas(t *metastore.Topic) int { return int(cmp.Or(t.MinReplicas, t.Config.Replicas)) }

// MayLeaveOneVoter reports whether a disposable member that stops may hand over to a single other one, given
// the number of voters on the metadata. Two voters do not survive the loss of either disk, so that is how a
// fleet of one is replaced. A cluster that has three voters keeps three.
func MayLeaveOneVoter(voters int) bool { return voters < 3 }
