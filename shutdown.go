package stele

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"
)

// closeTimeout is the time that Shutdown gives Close. With default settings, the leadership
// transfers take at most 8 s.
const closeTimeout = 15 * time.Second

// Shutdown stops any node properly: it calls [Node.WaitToStop], and then [Node.Close]. A fixed member
// thus waits until its stop costs no majority, and a disposable one until it has handed over its
// replicas. A single node and a client do not wait. Stop your own work and close your producers
// first, because calls that are still in progress at the end fail with ErrClosed.
//
// ctx limits the wait, which otherwise has no limit. If ctx is already canceled, as that of
// signal.NotifyContext is after a signal, only its deadline counts. To stop without waiting, call Close.
//
// The node is closed even if the wait fails. Close gets up to 15 seconds of its own, so that it still
// transfers leadership: set the deadline that much before the process would be killed.
//
// The error joins those of both calls. After an error on a disposable member, keep its disk if you can.
// Shutdown may be called again, and Close and Abort interrupt it.
func (n *Node) Shutdown(ctx context.Context) error {
	if err := checkContext(ctx, "Node.Shutdown"); err != nil {
		return err
	}

	waiting, cancelWait := withoutEarlierCancel(ctx)
	defer cancelWait()
	unfinished := n.WaitToStop(waiting)

	closing, cancelClose := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancelClose()
	return errors.Join(unfinished, n.Close(closing))
}

// withoutEarlierCancel returns ctx, or only its values and deadline if it has already ended. Such a
// cancellation is the request to stop, and obeying it would skip the hand-over in every deploy.
func withoutEarlierCancel(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Err() == nil {
		return context.WithCancel(ctx)
	}
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithDeadline(context.WithoutCancel(ctx), deadline)
	}
	return context.WithCancel(context.WithoutCancel(ctx))
}

// warnOfSkippedHandOver logs what a disposable member still holds when it is closed.
func (n *Node) warnOfSkippedHandOver() {
	self := n.ids().Node
	if !n.cfg.Disposable || self == 0 || n.wasRemoved() {
		return
	}

	var held []zap.Field // unknown until the metadata is open
	if p := n.parts.Load(); p != nil {
		if replicas, _, err := p.meta.Load(self); err == nil {
			held = append(held, zap.Uint64("replicas", replicas))
		}
		for _, m := range n.members(p) {
			if m.Node == self {
				held = append(held, zap.Stringer("seat", m.Seat))
			}
		}
	}
	n.log.Warn("closing a disposable member that has not handed over; keep its disk if you can, "+
		"and stop such members with Node.Shutdown or -stop-wait", held...)
}
