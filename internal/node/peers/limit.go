package peers

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/network/msglimit"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/transport"
)

const (
	// limitMethod is the call by which a node learns its transport's limit. Its request is ignored.
	limitMethod = "link.limit"
	// limitTimeout bounds that call on a transport that tries to deliver it.
	limitTimeout = time.Second
)

// oversized is the request of limitMethod. It is never written, so unlike an allocation at each
// start, it takes no memory and does not count toward the host's heap.
//
// Its size must be a multiple of 8. The linker puts the counters of "go test -cover" right behind
// the largest variable without aligning them, and the test then panics.
var oversized [msglimit.Full + 8]byte

// Limit returns the size limit of the transport's messages. It is msglimit.None before LearnLimit.
func (n *Network) Limit() msglimit.Limit { return msglimit.Limit(n.limit.Load()) }

// LearnLimit finds the size limit of a started transport. The interface has no method for that, but
// a transport refuses an oversized call unsent, and names its limit. The same call shows whether the
// transport keeps bulk responses apart from the others.
func (n *Network) LearnLimit(ctx context.Context) {
	// The result lasts for the node's lifetime, so it must not depend on the caller's deadline.
	ctx, cancel := clock.CancelAfter(context.WithoutCancel(ctx), limitTimeout)
	defer cancel()

	// Calling itself keeps the request off the network if the transport has no limit.
	bulk := new(netaddr.Bulk)
	_, err := n.Transport.Call(netaddr.WithBulk(ctx, bulk), n.Transport.Addr(), limitMethod, oversized[:])
	n.ordered.Store(!bulk.Separated.Load())

	refusal, refused := errors.AsType[*transport.TooLargeError](err)
	if member, ok := n.relayAddr(entrance); ok && !refused {
		// A client's own address may be invalid. With an ended context, this call is not sent either.
		cancel()
		_, err = n.Transport.Call(ctx, member, limitMethod, oversized[:])
		refusal, refused = errors.AsType[*transport.TooLargeError](err)
	}
	if !refused {
		return
	}

	limit := msglimit.Of(refusal.Max)
	n.limit.Store(int64(limit))
	switch size := zap.Int("message_bytes", refusal.Max); {
	case limit == msglimit.None:
	case limit < msglimit.Supported:
		n.cfg.Logger.Warn("the transport's messages are too small for some features; allow at least 1 MiB", size)
	default:
		n.cfg.Logger.Info("the transport limits the size of messages; writes that do not fit are refused", size)
	}
}
