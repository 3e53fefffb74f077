package peers

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// roster maps members to addresses. It has four sources, each of which may be the only current
// one:
//
//	Config      an operator moved a node and updated the configuration of all nodes
//	metadata    the cluster committed a new address that the node announced
//	the leader  it responded to a join request while the local metadata was stale
//	the node    it moved, and no leader can be elected without its vote
//
// The configuration applies only if both that member and this node bootstrapped the cluster,
// and only until the member's address in the metadata changes. A node that joined later
// announced its own address, which is newer than the configuration. The leader's report applies
// until the metadata changes. A node's own report overrides the others until its address in the
// metadata changes.
type roster struct {
	self     raftlog.NodeID
	cluster  raftlog.ClusterID
	epoch    uint64
	planTag  atomic.Uint64         // 0 if not known yet
	recovery *membership.Recovered // the recovery that brought this node to epoch, or nil
	cfg      *Config
	genesis  map[raftlog.NodeID]string // addresses of the initial members, if this node was one

	peers atomic.Pointer[map[raftlog.NodeID]Peer] // replaced, never modified

	mu struct {
		sync.Mutex
		members    []metastore.Member
		first      map[raftlog.NodeID]string // the metadata's address when it was first seen
		fromLeader map[raftlog.NodeID]Peer
		own        map[raftlog.NodeID]ownAddr
		unknown    []string // addresses of peers missing from the local metadata, newest first
	}
}

// maxUnknown bounds roster.mu.unknown.
const maxUnknown = 8

// ownAddr holds the address that a node reported on its own connection, and the metadata's
// address for it at that time.
type ownAddr struct{ addr, over string }

// Join records the node's identity in its cluster. history holds the member lists known without
// the metadata, oldest first, and must not be empty.
func (n *Network) Join(place membership.Joined, state membership.State, history [][]metastore.Member) {
	r := &roster{
		self:     place.Node,
		cluster:  place.ClusterID,
		epoch:    place.Epoch,
		recovery: state.Recovered,
		cfg:      &n.cfg,
		genesis:  map[raftlog.NodeID]string{},
	}
	if f := state.Adopted; f != nil {
		for i, m := range f.Members {
			r.genesis[raftlog.NodeID(i+1)] = m.Addr
		}
	}
	r.mu.first = map[raftlog.NodeID]string{}
	r.mu.fromLeader = map[raftlog.NodeID]Peer{}
	r.mu.own = map[raftlog.NodeID]ownAddr{}
	for _, members := range history {
		r.setMembers(members)
	}
	r.planTag.Store(PlanTag(state))
	n.roster.Store(r)
}

// SetMembers records the members in the metadata. Join must have been called.
func (n *Network) SetMembers(members []metastore.Member) {
	r := n.roster.Load()
	before := r.peers.Load()
	down := r.down()
	r.setMembers(members)
	if !maps.Equal(*before, *r.peers.Load()) || !slices.Equal(down, r.down()) {
		notify.Wake(n.prober.wake)
	}
}

// down returns the members that the metadata list as down.
func (r *roster) down() (nodes []raftlog.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range r.mu.members {
		if m.Liveness.Down() {
			nodes = append(nodes, m.Node)
		}
	}
	return nodes
}

// peer returns a member, if it is known.
func (r *roster) peer(node raftlog.NodeID) (Peer, bool) {
	p, ok := (*r.peers.Load())[node]
	return p, ok
}

// nameAt returns the name of the member at an address, or "" if there is none or the address may
// have passed to another. A member and its replacement have the same name.
func (r *roster) nameAt(addr string) (name string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for node, p := range *r.peers.Load() {
		if p.Addr != addr {
			continue
		}

		// All of the disposable members that a returning node knows may be gone.
		disposable := slices.ContainsFunc(r.mu.members, func(m metastore.Member) bool { return m.Node == node && m.Liveness.Disposable })
		shared := name != "" && name != p.Name
		if disposable || shared || slices.Contains(r.mu.unknown, addr) {
			return ""
		}
		name = p.Name
	}
	return name
}

// nodeAt returns the newest member at an address, or 0.
func (r *roster) nodeAt(addr string) (newest raftlog.NodeID) {
	for node, p := range *r.peers.Load() {
		if p.Addr == addr {
			newest = max(newest, node)
		}
	}
	return newest
}

// setMembers records the members in the current metadata.
func (r *roster) setMembers(members []metastore.Member) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range members {
		if _, seen := r.mu.first[m.Node]; !seen {
			r.mu.first[m.Node] = m.Addr
			r.mu.unknown = slices.DeleteFunc(r.mu.unknown, func(addr string) bool { return addr == m.Addr })
		}
		delete(r.mu.fromLeader, m.Node)
	}
	maps.DeleteFunc(r.mu.own, func(node raftlog.NodeID, h ownAddr) bool {
		return !slices.ContainsFunc(members, func(m metastore.Member) bool { return m.Node == node && m.Addr == h.over })
	})
	r.mu.members = members
	r.rebuildLocked()
}

// Reach records member addresses reported by the leader.
func (n *Network) Reach(members []membership.Reached) {
	r := n.roster.Load()
	if r == nil {
		return // the node has just joined, and sends another request once it is open
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range members {
		r.mu.fromLeader[m.Node] = Peer{Name: m.Name, Addr: m.Addr}
	}
	r.rebuildLocked()
	notify.Wake(n.prober.wake)
}

// recordOwnAddr records the address that a member reported on its own connection.
func (r *roster) recordOwnAddr(node raftlog.NodeID, addr string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range r.mu.members {
		if m.Node != node {
			continue
		}
		now := ownAddr{addr, m.Addr}
		if r.mu.own[node] == now {
			return
		}
		r.mu.own[node] = now
		delete(r.mu.fromLeader, node)
		r.rebuildLocked()
		return
	}
	// A leader that has just moved may have reported its own previous address.
	if p, ok := r.mu.fromLeader[node]; ok {
		r.mu.fromLeader[node] = Peer{Name: p.Name, Addr: addr}
		r.rebuildLocked()
	}
}

// recordUnknown records the address of a peer that has this cluster's ID but is not in the local
// metadata. That copy may be so old that all of its members are gone, and the current leader
// can then be found only this way.
func (r *roster) recordUnknown(addr string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.mu.unknown) > 0 && r.mu.unknown[0] == addr {
		return
	}
	now := append([]string{addr}, slices.DeleteFunc(slices.Clone(r.mu.unknown), func(a string) bool { return a == addr })...)
	r.mu.unknown = now[:min(len(now), maxUnknown)]
}

// Addrs returns the addresses at which a node that has lost contact can look for the cluster.
// Join must have been called.
func (n *Network) Addrs() (all []string) {
	r := n.roster.Load()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range r.mu.members {
		all = append(all, r.addrLocked(m))
	}
	return append(all, r.mu.unknown...)
}

func (r *roster) rebuildLocked() {
	peers := make(map[raftlog.NodeID]Peer, len(r.mu.members)+len(r.mu.fromLeader))
	for _, m := range r.mu.members {
		peers[m.Node] = Peer{Name: m.Name, Addr: r.addrLocked(m)}
	}
	maps.Copy(peers, r.mu.fromLeader)
	r.peers.Store(&peers)
}

func (r *roster) addrLocked(m metastore.Member) string {
	if h, ok := r.mu.own[m.Node]; ok && h.over == m.Addr {
		return h.addr
	}
	founded, ok := r.genesis[m.Node]
	i := slices.IndexFunc(r.cfg.Initial, func(p Peer) bool { return p.Name == m.Name })
	moved := m.Addr != r.mu.first[m.Node]
	if !ok || i < 0 || moved || r.cfg.Initial[i].Addr == founded {
		return m.Addr
	}
	return r.cfg.Initial[i].Addr
}
