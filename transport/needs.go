package transport

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/network/netaddr"
)

// Needs says what a node needs of one Call, and takes the transport's reports about it. A transport may ignore all of
// it. One that wraps another need only pass the context on. The methods are safe for concurrent use, and do not block.
type Needs struct {
	// Bulk says that the response may be large, and should not delay those of other calls. See SeparatesBulk.
	Bulk bool
	// UsuallySmall says that a bulk call should rather travel with the others than wait for a new connection.
	UsuallySmall bool
	// LongPoll says that the handler is meant to wait, so a late response is no sign of a failure.
	LongPoll bool

	// Redial asks for a new connection, because the address may stand for several nodes, as a DNS name or a load
	// balancer does. A cached connection would always reach the same one.
	Redial bool
	// SingleUse says that the new connection should serve no other call, and end with this one.
	SingleUse bool
	// AnyName lets the new connection reach another node than the one that is expected at the address. That node must
	// still prove that it belongs to the cluster.
	AnyName bool

	ctx   context.Context
	marks netaddr.Marks
}

// NeedsOf returns the needs of the Call that has the context ctx.
func NeedsOf(ctx context.Context) Needs {
	marks := netaddr.MarksOf(ctx)
	return Needs{
		Bulk:         marks.Bulk != nil,
		UsuallySmall: marks.Bulk != nil && marks.Bulk.UsuallySmall,
		LongPoll:     marks.LongPoll,
		Redial:       marks.Redial,
		SingleUse:    marks.SingleUse,
		AnyName:      marks.AnyName,
		ctx:          ctx,
		marks:        marks,
	}
}

// SeparatesBulk promises that the responses of bulk calls delay no others. Call it first in every Call, even in one
// that is too large to send. Without the promise, a node limits the bulk responses that it has in flight.
func (n Needs) SeparatesBulk() {
	if n.marks.Bulk != nil {
		n.marks.Bulk.Separated.Store(true)
	}
}

// NoteRoundTrip reports the round trip of the connection that the call is about to use. A node then fits its short
// timeouts to a distant peer.
func (n Needs) NoteRoundTrip(roundTrip time.Duration) {
	if n.marks.OnRoundTrip != nil {
		n.marks.OnRoundTrip(roundTrip)
	}
}

// NoteProgress reports that more of the call's large request or response has crossed a slow link. The node then
// restarts its timeouts, instead of sending the call again. Report at most every 100 ms.
func (n Needs) NoteProgress(bytesPerSecond int) {
	if n.ctx != nil {
		netaddr.NoteProgress(n.ctx, netaddr.Progress{BytesPerSecond: bytesPerSecond, Large: true})
	}
}
