package stele

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/membership"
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
//	         from has no replica of the partition, or the partition's second copy is an observer's and has no vote
//	Retry    ErrMovePending, ErrTooManyMoves, ErrMemberDead, ErrMemberDraining,
//	         ErrNoMajority
//	Unknown  ctx ended; the move may have been recorded
//
// A move is stuck after 30 s without progress, or within seconds if its destination is unreachable or
// draining or its partition loses its majority. It is canceled after 2 min, unless it only removes a
// replica or the partition has no majority. A canceled move that MoveReplica started is not repeated.
// If the partition needs the copy and no other node could take it, the move waits 15 min for a dead destination.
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
	return n.awaitVersion(ctx, p, func() error { return p.topics.MoveReplica(ctx, of, source.Node, target.Node) })
}

// SetReplicas sets how many nodes hold each partition of a topic: 1 to the number of
// members, or 0 for the default, which follows the cluster up to three.
//
// It returns when the setting is durable on a quorum. Replicas are then added or
// removed in the background while the topic stays available; [Node.DescribeTopic]
// shows the progress. It may be repeated after any error.
//
// Errors are *InvalidError and [ErrTopicNotFound].
//
// A replica is removed only once the remaining ones have a quorum.
//
// The default shrinks, down to Topic.MinReplicas, when a forced decommission or that of a node without
// a vote leaves fewer than three nodes. A dead node costs no replica. Neither does a decommission that
// waits for another node, although TopicConfig.Replicas already shows the lower count. A node that was
// never reached does not count towards the default.
//
// If the only spare node is dead or impaired, a single decommission that nothing else blocks goes
// ahead. A topic with the default then has two replicas until a node can take the third. A disposable
// node that stops always waits for its successor.
func (n *Node) SetReplicas(ctx context.Context, name string, replicas uint32) (Topic, error) {
	return request(ctx, n, "Node.SetReplicas", func(p *parts) (Topic, error) { return p.topics.SetReplicas(ctx, name, replicas) })
}

// TransferError reports the Reason why leadership of the metadata was not transferred to a
// node. The outcome is Retry.
type TransferError = membership.TransferError

// ErrNotTransferred reports that the chosen replica did not become the partition's leader. The
// outcome is Retry.
var ErrNotTransferred = topic.ErrNotTransferred

// TransferLeadership transfers the leadership of a partition to its replica on the named node.
// The zero TopicPartition selects the metadata group. It returns nil once that replica leads,
// normally after one round trip. Writes wait during the transfer, and none is lost. It is
// idempotent and may be called on any node.
//
// Leadership later returns to the partition's preferred leader, the first of its Replicas; see
// Config.NoLeaderRebalance.
//
//	Refused  *NoMemberError, ErrTopicNotFound, *NoPartitionError, or the node has no
//	         replica of the partition
//	Retry    *TransferError, ErrNotTransferred, or no leader is reachable
//	Unknown  ctx or CallTimeout ended, or the response was lost
func (n *Node) TransferLeadership(ctx context.Context, of TopicPartition, to string) error {
	p, m, err := n.findMember(ctx, "Node.TransferLeadership", to)
	if err != nil {
		return err
	}

	if of == (TopicPartition{}) {
		err = n.whileOpen(ctx, p, func(ctx context.Context) error { return p.admin.Transfer(ctx, m.Node) })
		if e := (*TransferError)(nil); errors.As(err, &e) {
			e.Name = m.Name
		}
		return err
	}
	return p.topics.TransferLeadership(ctx, of, m.Node)
}

// zoneWait is how long after its start a node expects members to announce zones. Some may never have one.
const zoneWait = 5 * time.Second

// awaitZones delays the creation of a topic in a new cluster until the members have announced their zones. A topic
// created earlier would ignore them. The wait is optional, so it takes at most half of the caller's time.
func (n *Node) awaitZones(ctx context.Context, p *parts) {
	wait := min(zoneWait, zoneWait-time.Since(p.opened))
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2)
	}
	if n.cfg.Zone == "" || n.client != nil || wait <= 0 {
		return
	}

	ctx, cancel := clock.CancelAfter(ctx, wait)
	defer cancel()

	lacksZone := func(m metastore.Member) bool { return m.Zone == "" }
	_, _ = n.await(ctx, func(*parts) (<-chan struct{}, error) {
		_, changed := p.meta.Watch()
		if slices.ContainsFunc(p.meta.Members(), lacksZone) {
			return changed, ErrNotReady
		}
		return nil, nil
	})
}
