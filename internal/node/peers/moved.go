package peers

import (
	"context"
	"slices"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/raftlog"
)

// Members that restart at each other's addresses all dial the wrong nodes. The transport rejects those by their names, so
// no member would learn a new address. A node that has moved therefore also probes whichever node has each address, which
// tells that node where this one is. Nothing else crosses such a connection, so all traffic keeps the check of the name.

// greetAddrs returns the addresses to greet in this round. There are none unless this node has moved, and cannot reach
// some member.
func (n *Network) greetAddrs() (addrs []string) {
	r := n.roster.Load()
	own := n.Transport.Addr()
	recorded := r.recordedAddrs()
	if former, member := recorded[r.self]; !member || former == own {
		return nil
	}

	p := n.prober
	p.mu.Lock()
	defer p.mu.Unlock()

	for node, l := range p.mu.links {
		if l.up() {
			continue
		}

		// A member that is not at its address may have taken this node's former one.
		peer, _ := r.peer(node)
		addrs = append(addrs, peer.Addr, recorded[node], recorded[r.self])
	}

	slices.Sort(addrs)
	return slices.DeleteFunc(slices.Compact(addrs), func(addr string) bool { return addr == own || addr == "" })
}

// greet probes the node at an address, whatever its name.
func (n *Network) greet(ctx context.Context, addr string) {
	ctx, cancel := clock.CancelAfter(ctx, probeTimeout)
	defer cancel()

	// The node has learned this one's address by the time it responds. After a failure, the next round tries again.
	ctx = netaddr.Mark(netaddr.WithRedial(ctx), func(m *netaddr.Marks) { m.AnyName = true })
	_, _ = n.Transport.Call(ctx, addr, probeMethod, nil)
}

// recordedAddrs returns the members' addresses in the metadata.
func (r *roster) recordedAddrs() map[raftlog.NodeID]string {
	r.mu.Lock()
	defer r.mu.Unlock()

	addrs := make(map[raftlog.NodeID]string, len(r.mu.members))
	for _, m := range r.mu.members {
		addrs[m.Node] = m.Addr
	}
	return addrs
}
