package membership

import (
	"fmt"

	"github.com/stelelog/stele/internal/enum"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Verdict is the leader's decision on a join request.
type Verdict uint8

const (
	// VerdictAdmit admits a new member.
	VerdictAdmit Verdict = iota + 1
	// VerdictReplace admits a new member that replaces an unresponsive member of the same name.
	VerdictReplace
	// VerdictMember means that the node is already a member. Only its address may change.
	VerdictMember
	// VerdictWait defers the request. Admission.Reason says why.
	VerdictWait
	// VerdictBurn permanently rejects the node because the member with its name has sent a
	// heartbeat since the first request. The leader proposes the admission with the outdated
	// heartbeat timestamp, so that the state machine rejects it and records a tombstone for the
	// nonce.
	VerdictBurn
	// VerdictRemoved means that the incarnation was removed or permanently rejected.
	VerdictRemoved
	// VerdictOlder means that the node's build supports too few command types.
	VerdictOlder
	// VerdictRefused means that the node's name conflicts with a member record.
	// Admission.Reason says how.
	VerdictRefused
	// VerdictOther means that the node's settings differ from the cluster's.
	VerdictOther
)

func (v Verdict) String() string {
	return enum.Name(v, "verdict(%d)", "none", "admit", "replace", "member", "wait", "burn", "removed", "older", "refused", "other settings")
}

// Admission is the result of Admit.
type Admission struct {
	Verdict  Verdict
	Reason   string
	Replaces raftlog.NodeID        // VerdictReplace, VerdictBurn
	Seen     metastore.Stamp       // VerdictReplace, VerdictBurn: the replaced member's heartbeat timestamp that the decision is based on
	Member   *Known                // VerdictMember
	Need     metastore.CommandType // VerdictOlder
}

// Asked is the leader's record of a join request for a name that is in use.
type Asked struct {
	// Seen is the existing member's latest heartbeat timestamp at the time of the first
	// request.
	Seen metastore.Stamp
	// Heard reports whether the existing member has contacted the leader since then.
	Heard bool
}

// Admit decides a join request on the leader; f.Leads must be true. t is the tombstone of the
// request's nonce, or nil. The rules apply in this order:
//
//   - A removed or permanently rejected incarnation is rejected.
//   - A member that is in the configuration keeps its role.
//   - The node's segment size must equal the cluster's, so that all replicas roll segments at
//     the same offsets.
//   - The cluster version must support adding members.
//   - The node must support as many command types as the oldest member, and every type that was
//     ever applied.
//   - A name that is in use is reassigned only after the current leader has had no contact with
//     its holder for ReplaceAfter. If the holder sends a heartbeat after the first request, the
//     node is permanently rejected.
func Admit(f *Facts, r JoinRequest, t *metastore.Tombstone, asked Asked) Admission {
	if t != nil {
		return Admission{Verdict: VerdictRemoved, Reason: tombstoneReason(t, r.Name)}
	}

	member := f.byNonce(r.Nonce)
	if member != nil && member.Name != r.Name {
		return Admission{Verdict: VerdictRefused, Reason: fmt.Sprintf("this data directory is already registered with the name %q", member.Name)}
	}
	if member != nil && member.Seat != SeatNone {
		return Admission{Verdict: VerdictMember, Member: member}
	}

	bothSizesSet := r.SegmentBytes != 0 && f.SegmentBytes != 0
	if bothSizesSet && r.SegmentBytes != f.SegmentBytes {
		return Admission{
			Verdict: VerdictOther,
			Reason: fmt.Sprintf(
				"its log segment size is %d bytes, but the cluster's is %d", r.SegmentBytes, f.SegmentBytes),
		}
	}
	if f.Version < since.Membership {
		return Admission{
			Verdict: VerdictWait,
			Reason: fmt.Sprintf("nodes cannot join until the cluster version is raised: %v",
				&metastore.ClusterVersionError{Needs: since.Membership, Has: f.Version, Behind: Behind(f)}),
		}
	}
	if need := f.requiredCommandType(); r.Newest < need {
		return Admission{
			Verdict: VerdictOlder,
			Need:    need,
			Reason: fmt.Sprintf(
				"it supports command types up to %d, but the cluster needs %d: start a newer build", r.Newest, need),
		}
	}

	// A member that is not in the configuration must pass the checks above, like a new node.
	if member != nil {
		return Admission{Verdict: VerdictMember, Member: member}
	}

	old := f.byName(r.Name)
	switch {
	case old == nil:
		return Admission{Verdict: VerdictAdmit}
	case old.Name != r.Name:
		return Admission{Verdict: VerdictRefused, Reason: fmt.Sprintf("the name differs only in case from that of member %q", old.Name)}
	}
	return f.replace(old, asked)
}

// tombstoneReason explains why an incarnation with a tombstone is rejected.
func tombstoneReason(t *metastore.Tombstone, name string) string {
	if t.Refused {
		return fmt.Sprintf("this node is permanently rejected because a live member is already named %q; "+
			"restart it with another name", name)
	}
	if t.Automatic {
		return "this node was removed automatically: it joins as a new member when it is started again as a disposable node"
	}
	return "this node was removed from the cluster: it can rejoin only with an empty directory"
}

// requiredCommandType returns the newest command type that a joining node must support: that of
// the oldest member, or the newest ever applied if that is higher.
func (f *Facts) requiredCommandType() metastore.CommandType {
	oldest := ^metastore.CommandType(0)
	for i := range f.Members {
		oldest = min(oldest, f.Members[i].Liveness.Newest)
	}
	if len(f.Members) == 0 {
		oldest = 0
	}
	return max(oldest, f.NewestApplied)
}

// replace decides a join request for the name of the existing member old.
func (f *Facts) replace(old *Known, asked Asked) Admission {
	wait := func(format string, args ...any) Admission {
		return Admission{Verdict: VerdictWait, Reason: fmt.Sprintf(format, args...)}
	}

	switch {
	case asked.Heard && old.Liveness.Stamp > asked.Seen:
		return Admission{
			Verdict:  VerdictBurn,
			Replaces: old.Node,
			Seen:     asked.Seen,
			Reason:   fmt.Sprintf("the name belongs to node %d, which has since sent a heartbeat", old.Node),
		}
	case asked.Heard || old.Pending || old.Self:
		return wait("the name belongs to node %d, which is alive", old.Node)
	case !f.replaceable(old):
		return wait("the name belongs to node %d, which must be silent for %v under one leader before it can be replaced",
			old.Node, f.Rules.ReplaceAfter)
	}
	return Admission{Verdict: VerdictReplace, Replaces: old.Node, Seen: old.Liveness.Stamp}
}
