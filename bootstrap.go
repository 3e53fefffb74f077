package stele

import (
	"cmp"
	"context"
	"fmt"

	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/node/discovery"
	"github.com/stelelog/stele/raftlog"
)

// BootstrapOptions configures [Node.Bootstrap]. The zero value is valid.
type BootstrapOptions struct {
	// Expect is the least number of nodes to wait for, including this one but no observers. Default 3,
	// 1 to 1024.
	Expect int
}

// Bootstrap creates a cluster from the waiting nodes that Config.Join or Config.Discover lists. Nothing
// else makes such nodes create one. Call it once, on any of them, on the first day or after the loss of
// every disk. Do not call it at each start: whenever discovery showed new nodes only each other, they
// would create a second cluster.
//
// If this node or a discovered one is a member, even without a leader, Bootstrap changes nothing and
// returns false and nil. Otherwise it waits until every discovered address responds and there are
// opts.Expect nodes. Up to five of them become the initial members, and the others join. Concurrent
// calls that discover a common node create one cluster. When created is true, the decision is durable
// on this node; use [Node.WaitReady] before using the cluster.
//
// Bootstrap waits until ctx ends, or for 30 seconds if it has no deadline. The error then has the
// outcome Retry, and says what was missing. If this node's disk fails, the outcome is Unknown. Other
// errors are *InvalidError, *MemberOnlyError, and *ConfigError on an observer or an initial member.
// The call may be repeated after any error.
func (n *Node) Bootstrap(ctx context.Context, opts BootstrapOptions) (created bool, err error) {
	if err := cmp.Or(checkContext(ctx, "Node.Bootstrap"), n.requireMember("Node.Bootstrap")); err != nil {
		return false, err
	}
	switch {
	case opts.Expect < 0 || opts.Expect > discovery.MaxAddrs:
		return false, invalid.Field("BootstrapOptions.Expect", opts.Expect, fmt.Sprintf("1 to %d, or 0 for 3", discovery.MaxAddrs))
	case n.isClosed():
		return false, raftlog.Retry(ErrClosed)
	case n.genesis.State().Belongs():
		return false, nil
	case n.failure() != nil:
		return false, n.failure()
	case !n.cfg.discovers():
		return false, &ConfigError{"InitialMembers", len(n.cfg.InitialMembers), "none for Bootstrap; they form their cluster by themselves"}
	case n.cfg.Observer:
		return false, &ConfigError{"Observer", true, "false for Bootstrap; call it on a node that may vote"}
	}

	// The call writes to the directory, so shutdown must wait for it. That sets closed before it waits.
	n.mu.Lock()
	if n.mu.closed {
		n.mu.Unlock()
		return false, raftlog.Retry(ErrClosed)
	}
	n.running.Add(1)
	n.mu.Unlock()
	defer n.running.Done()

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(n.ctx, func() { cancel(ErrClosed) })()
	if _, ok := ctx.Deadline(); !ok {
		defer n.clock.AfterFunc(defaultWait, func() { cancel(context.DeadlineExceeded) }).Stop()
	}
	return n.genesis.Bootstrap(ctx, cmp.Or(opts.Expect, 3), n.discovery.List)
}
