package peers

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/transport"
)

// OtherCluster returns those of addrs at which a node has this cluster's name but another cluster ID.
// It returns nil before Join.
func (n *Network) OtherCluster(ctx context.Context, addrs []string) []string {
	r := n.roster.Load()
	if r == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, transport.DefaultDialTimeout)
	defer cancel()

	others := make([]string, len(addrs))
	var calls sync.WaitGroup
	for i, addr := range addrs {
		if addr == n.Transport.Addr() {
			continue
		}
		ctx := ctx
		if r.nodeAt(addr) == 0 {
			ctx = netaddr.WithRedial(ctx)
		}

		// Only the handshake matters: every release refuses the empty request, without an effect. It
		// bypasses the rule for silent members, whose addresses the other cluster may have taken.
		calls.Go(func() {
			_, err := n.Transport.Call(ctx, addr, membership.Method, nil)
			if refused, ok := errors.AsType[*transport.HandshakeError](err); ok && refused.Reason == transport.RefusedClusterID {
				others[i] = addr
			}
		})
	}
	calls.Wait()
	return slices.DeleteFunc(others, func(addr string) bool { return addr == "" })
}
