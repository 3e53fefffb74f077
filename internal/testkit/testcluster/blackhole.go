package testcluster

import (
	"context"
	"fmt"
	"sync"

	"github.com/stelelog/stele/transport"
)

// BlackHoles lose the large frames, requests and responses of some nodes without an error, as a wrong
// MTU or a proxy's hidden limit does. Streams pass. The zero value loses nothing, and it is safe for
// concurrent use.
type BlackHoles struct {
	limits sync.Map // bytes, by the sender's address
}

// Limit loses what the node at addr sends, if it has more than size bytes.
func (b *BlackHoles) Limit(addr string, size int) { b.limits.Store(addr, size) }

// Heal ends all limits.
func (b *BlackHoles) Heal() { b.limits.Clear() }

// Wrap returns a transport to which the limits apply. All nodes need one.
func (b *BlackHoles) Wrap(t transport.Transport) transport.Transport { return blackHole{t, b} }

func (b *BlackHoles) loses(from string, message []byte) bool {
	limit, ok := b.limits.Load(from)
	return ok && len(message) > limit.(int)
}

type blackHole struct {
	transport.Transport
	holes *BlackHoles
}

func (b blackHole) Send(to string, class transport.Class, frame []byte) {
	if !b.holes.loses(b.Addr(), frame) {
		b.Transport.Send(to, class, frame)
	}
}

func (b blackHole) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if !b.holes.loses(b.Addr(), req) {
		resp, err := b.Transport.Call(ctx, to, method, req)
		if !b.holes.loses(to, resp) {
			return resp, err
		}
	}

	<-ctx.Done()
	return nil, fmt.Errorf("%w: %w", transport.ErrInterrupted, ctx.Err())
}
