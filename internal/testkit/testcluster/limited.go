package testcluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/transport"
)

// Limited is a transport whose frames, requests and responses have at most Max bytes.
type Limited struct {
	transport.Transport
	Max int
	// Exceeded is called for each larger message, except the call by which a node learns the limit.
	Exceeded func(what string)
}

func (l Limited) Send(to string, class transport.Class, frame []byte) {
	if len(frame) > l.Max {
		l.Exceeded(fmt.Sprintf("a frame of class %v has %d bytes", class, len(frame)))
		return
	}
	l.Transport.Send(to, class, frame)
}

func (l Limited) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if len(req) <= l.Max {
		return l.Transport.Call(ctx, to, method, req)
	}

	if method != "link.limit" {
		l.Exceeded(fmt.Sprintf("a request of %s has %d bytes", method, len(req)))
	}
	return nil, &transport.TooLargeError{Size: len(req), Max: l.Max}
}

func (l Limited) Start(id transport.Identity, h transport.Handler) error {
	return l.Transport.Start(id, limitedHandler{h, l})
}

type limitedHandler struct {
	transport.Handler
	of Limited
}

func (h limitedHandler) HandleCall(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
	resp, err := h.Handler.HandleCall(ctx, from, method, req)
	if len(resp) > h.of.Max {
		what := fmt.Sprintf("a response to %s has %d bytes", method, len(resp))
		h.of.Exceeded(what)
		return nil, errors.New(what)
	}
	return resp, err
}
