package stele

import (
	"context"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

var (
	// ErrMovePending reports that a replica of the partition is already moving. The outcome is
	// Retry.
	ErrMovePending = metastore.ErrMovePending
	// ErrTooManyMoves reports that eight moves are in progress in the cluster, not counting
	// stuck ones. The outcome is Retry.
	ErrTooManyMoves = metastore.ErrTooManyMoves
	// ErrReplicaExists reports that the target node already has a replica of the partition. The
	// outcome is Refused.
	ErrReplicaExists = metastore.ErrReplicaExists
	// ErrMemberDraining reports that the node is being decommissioned. The outcome is Retry,
	// because that may be canceled.
	ErrMemberDraining = metastore.ErrMemberDraining
	// ErrMemberDead reports that the node is marked dead. The outcome is Retry.
	ErrMemberDead = metastore.ErrMemberDead
	// ErrNoMajority reports that a replica cannot move because too many of its partition's
	// nodes are dead or unreachable. The outcome is Retry.
	ErrNoMajority = topic.ErrNoMajority
)

// MoveReplica moves a partition's replica from one named node to another. The source node may
// be dead, and remains a member. It may be called on any node.
//
// It returns when the move is durably recorded. The partition's leader then performs it and
// keeps serving. Cluster.Moves lists the moves in progress, and Events.MoveChanged reports
// their progress on the leader's node.
//
// The balancer evens out replica counts, so it may follow with another move; see
// Config.NoRebalance.
//
//	Refused  *NoMemberError, ErrTopicNotFound, *NoPartitionError, ErrReplicaExists,
//	         or from has no replica of the partition
//	Retry    ErrMovePending, ErrTooManyMoves, ErrMemberDead, ErrMemberDraining,
//	         ErrNoMajority
//	Unknown  ctx ended; the move may have been recorded
//
// A move is stuck after 30 s without progress, or within seconds if its destination is unreachable or
// draining or its partition loses its majority. It is canceled after 2 min, unless it only removes a
// replica or the partition has no majority. A canceled move that MoveReplica started is not repeated.
// Disposable nodes cannot wait that long, so any move is canceled at once in these cases:
//
//   - Its destination is disposable and marked dead.
//   - Its destination is stopping, unless its source must leave and no other node could take the replica.
//   - Its partition is on a disposable node that is stopping or down, and its destination is down,
//     or is impaired while the move is stuck.
//   - Its partition is on a disposable node that is stopping, and its source is a live node that stays.
//
// Automatic moves start in this order:
//
//  1. Partitions without a majority apart from dead and draining nodes, fewest other copies first.
//  2. Partitions on a disposable node that is stopping or dead.
//  3. Changes of replica counts, then other decommissions and rebuilds.
//  4. The relief of full disks.
//  5. Keeping majorities on nodes that are not disposable, and spreading over zones.
//  6. The relief of nearly full disks.
//  7. Balancing. Like 5, it waits while replicas leave dead or draining nodes.
//
// With disposable nodes, kinds 4 to 7 start only while fewer than four replicas move. That
// leaves capacity for a node that stops.
func (n *Node) MoveReplica(ctx context.Context, of TopicPartition, from, to string) error {
	p, source, err := n.findMember(ctx, "Node.MoveReplica", from)
	if err != nil {
		return err
	}
	target, err := p.member(to)
	if err != nil {
		return err
	}
	return n.awaitVersion(ctx, p, func() error { return p.topics.MoveReplica(ctx, topic.TopicPartition(of), source.Node, target.Node) })
}
