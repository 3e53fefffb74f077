package stele

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/node/insync"
)

// lastPointTimeout bounds the archive's part in Close: two points, and the wait for other members between them.
const lastPointTimeout = 6 * time.Second

// writeLastPoint brings the archive up to date before a node closes, if the node has run an archiver. The point takes
// at most half of the time that ctx has left. checkArchived reports its failure.
func (n *Node) writeLastPoint(ctx context.Context) {
	p := n.parts.Load()
	if p == nil || n.client != nil || n.isClosed() || n.failure() != nil {
		return
	}
	archive := p.topics.Internals().Archiving
	if !archive.HasHadWriter() {
		return
	}

	// The point comes after the wait, so that it has what the busy members write meanwhile. Frozen members would
	// also refuse the jobs that this node returns, and each would lose an attempt.
	n.turn.Skip() // or this member and one in WaitToStop would wait for each other
	archive.AnnounceStop(insync.BusyTimeout + lastPointTimeout)
	n.endWork(ctx)

	limit := lastPointTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	if ctx.Err() != nil { // an earlier cancellation is the request to stop, as after a signal
		ctx = context.WithoutCancel(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	defer context.AfterFunc(n.ctx, cancel)() // Abort ends n.ctx

	_ = archive.LastPoint(ctx, limit/3, n.net.HasStopped)
}

// checkArchived notes an error if the stop leaves no majority, and the archive may lack acknowledged writes. The
// raft host must be closed, so that no further write can be acknowledged.
func (n *Node) checkArchived(p *parts) {
	if err := p.topics.Internals().Archiving.CheckStop(p.ingress.Stats().BacklogBytes > 0); err != nil {
		n.unarchived.Store(&err)
	}
}

// takeUnarchived returns the error of checkArchived, once, so that a deferred Close does not repeat it.
func (n *Node) takeUnarchived() error {
	if err := n.unarchived.Swap(nil); err != nil {
		return *err
	}
	return nil
}
