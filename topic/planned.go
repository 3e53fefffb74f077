package topic

import (
	"github.com/stelelog/stele/internal/engine/upkeep/planner"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// PlanReason is the purpose of a planned move. It is a uint8, and its String method returns "drain",
// "balance", "repair" or "shrink".
type PlanReason = planner.PlanReason

const (
	// ForDrain (1) empties a draining node.
	ForDrain PlanReason = planner.ForDrain
	// ForBalance (2) evens out replicas across nodes and zones, or relieves a nearly full disk.
	ForBalance PlanReason = planner.ForBalance
	// ForRepair (3) adds a missing replica after a forced recovery, a raised replica count or the
	// loss of a node.
	ForRepair PlanReason = planner.ForRepair
	// ForShrink (4) removes a surplus replica.
	ForShrink PlanReason = planner.ForShrink
)

// PlannedMove is a move that should begin. It embeds a [metastore.MoveRequest], and has these fields:
//
//	Topic   string          the name of the topic
//	From    raftlog.NodeID  the node that holds MoveRequest.Remove
//	Reason  PlanReason
type PlannedMove = planner.PlannedMove

// BlockedReplica is a replica on a draining node that has no destination, because every healthy
// remaining node already holds the partition. It embeds a [TopicPartition], and its field Node is
// the [raftlog.NodeID] of the draining node.
type BlockedReplica = planner.BlockedReplica

// Plan is the result of Planned and PlannedDrain. It has these fields:
//
//	Moves    []PlannedMove
//	Blocked  []BlockedReplica
type Plan = planner.Plan

// Planned decides which replicas should move. It is a pure function, independent of the order
// of its inputs. It treats moves in progress as finished, so it never plans a move twice and
// eventually plans none. In order of priority, it:
//
//   - adds missing replicas, one at a time, on the least loaded nodes;
//   - removes surplus replicas, with moves whose To is 0;
//   - empties draining nodes, onto their replacement or else the least loaded node;
//   - moves each majority onto members that are not disposable, if there are enough;
//   - spreads replicas that share a zone; zones outrank load in every choice of node;
//   - moves replicas from the most to the least loaded node while they differ by two or more.
//     It prefers the most unevenly spread topic, and moves preferred leaders if the source has
//     more of those.
//
// Partitions whose majority is dead or draining come before all others, and nothing is spread or
// balanced while replicas move off such nodes. A topic that follows the cluster does not shrink
// for a member that may be unable to leave; all members but observers count as voters for that.
//
// At most limit moves are in progress, not counting stuck ones, and at most one per partition.
// A partition without a majority on live, reachable nodes does not move. Nothing moves to a
// node that is dead, impaired or draining, or already holds the partition. A dead node keeps
// its replicas, since it may return; a Manager rebuilds them after Config.RebuildAfter.
// A Manager also takes account of what Planned does not know: free disk space, and which
// disposable members are new or stopping.
func Planned(members []metastore.Member, topics []metastore.Topic, limit int) Plan {
	return planner.Planned(members, topics, limit)
}

// PlannedDrain returns the moves that would empty a node, including those in progress, and the
// replicas that have no destination. The node may already be draining. Moves to the node count
// as canceled. Like Planned, it is a pure function.
func PlannedDrain(members []metastore.Member, topics []metastore.Topic, node raftlog.NodeID) Plan {
	return planner.PlannedDrain(members, topics, node)
}
