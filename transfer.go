package stele

import (
	"context"
	"errors"

	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/topic"
)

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
