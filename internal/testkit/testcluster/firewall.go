package testcluster

import (
	"context"
	"sync"

	"github.com/stelelog/stele/transport"
)

// A Firewall keeps a node from dialing some addresses, or from calling some methods. The
// nodes at those addresses can still call it.
type Firewall struct {
	transport.Transport
	Blocked *sync.Map // addresses and methods
}

// BlockedSuffix is appended to a blocked address. Cutting the link to the result turns
// refusals into silence.
const BlockedSuffix = ".blocked"

func (f Firewall) route(to string) string {
	if _, ok := f.Blocked.Load(to); ok {
		return to + BlockedSuffix
	}
	return to
}

func (f Firewall) Send(to string, class transport.Class, frame []byte) {
	f.Transport.Send(f.route(to), class, frame)
}

func (f Firewall) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if _, ok := f.Blocked.Load(method); ok {
		return nil, transport.ErrUnreachable
	}
	return f.Transport.Call(ctx, f.route(to), method, req)
}

func (f Firewall) OpenStream(ctx context.Context, to, method string) (transport.Stream, error) {
	return f.Transport.OpenStream(ctx, f.route(to), method)
}
