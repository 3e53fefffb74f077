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
