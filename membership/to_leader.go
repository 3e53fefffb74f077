package membership

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
)

// NodeCaller sends a request to a node by ID. Call must return when ctx is done, and its errors
// must carry a raftlog outcome.
type NodeCaller interface {
	Call(ctx context.Context, to raftlog.NodeID, method string, req []byte) ([]byte, error)
}

// ToLeader routes a member's requests to the leader. All fields except Clock must be set.
type ToLeader struct {
	Self raftlog.NodeID
	// Leader returns the leader known to the local replica and a channel that is closed when it
	// may have changed.
	Leader func() (raftlog.NodeID, <-chan struct{})
	// Here handles requests when this node is the leader. It is usually Steward.HandleCall.
	Here   func(ctx context.Context, method string, req []byte) ([]byte, error)
	Caller NodeCaller
	Clock  clock.Clock // not used
}

// callLeader sends req to the leader, following at most maxHints redirects.
func (l *ToLeader) callLeader(ctx context.Context, timeout time.Duration, method string, req []byte) (Reply, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(timeout, cancel).Stop()

	to, _ := l.Leader()
	for range 1 + maxHints {
		if to == 0 {
			break
		}

		b, err := l.callNode(ctx, to, method, req)
		if err != nil {
			return Reply{}, fmt.Errorf("membership: request to the leader, node %d: %w", to, err)
		}

		reply, err := DecodeReply(b)
		if err != nil || reply.Kind != ReplyNotLeader || reply.Leader == to {
			return reply, err
		}
		to = reply.Leader
	}
	return Reply{}, ErrNoLeader
}

func (l *ToLeader) callNode(ctx context.Context, to raftlog.NodeID, method string, req []byte) ([]byte, error) {
	if to == l.Self {
		return l.Here(ctx, method, req)
	}
	return l.Caller.Call(ctx, to, method, req)
}
