//go:build integration

package clienttest

import (
	"bytes"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/transport"
)

// changingMethods are the calls between nodes that can carry a change.
var changingMethods = []string{
	"meta.propose", "member.order", "topic.request", "topic.forward", "topic.produce", "topic.seal", "topic.close", "topic.transfer",
	"genesis",
}

// A faultyLink is the transport of the node whose calls are tested.
type faultyLink struct {
	transport.Transport
	countdown atomic.Int64 // the request that brings it to 0 is sent to caught instead
	caught    chan caughtRequest
	lagging   atomic.Bool // no news of the metadata arrives
}

type caughtRequest struct {
	deliver func() // executes it at its destination, and discards the response
	fail    func() // reports a broken connection to its sender
}

func (l *faultyLink) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if slices.Contains(changingMethods, method) && l.countdown.Add(-1) == 0 {
		req := bytes.Clone(req)
		held, fail := context.WithTimeout(context.Background(), time.Minute)
		l.caught <- caughtRequest{func() { _, _ = l.Transport.Call(context.Background(), to, method, req) }, fail}
		<-held.Done()
		return nil, transport.ErrInterrupted
	}

	response, err := l.Transport.Call(ctx, to, method, req)
	for method == "meta.mirror" && l.lagging.Load() {
		if ctx.Err() != nil {
			return nil, transport.ErrInterrupted
		}
		time.Sleep(50 * time.Millisecond)
	}
	return response, err
}

func (l *faultyLink) Start(id transport.Identity, h transport.Handler) error {
	return l.Transport.Start(id, laggingHandler{h, l})
}

type laggingHandler struct {
	transport.Handler
	link *faultyLink
}

func (h laggingHandler) HandleFrame(from transport.Peer, class transport.Class, frame []byte) {
	if class == transport.Control || !h.link.lagging.Load() {
		h.Handler.HandleFrame(from, class, frame)
	}
}
