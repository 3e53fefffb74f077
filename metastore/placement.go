package metastore

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// candidate is a node that can take replicas, with its current load.
type candidate struct {
	Node raftlog.NodeID
	load
	Dead       bool // dead, impaired or stopping: used only to reach the replica count, never as preferred leader
	Zone       string
	Disposable bool
}

func byReplicas(a, b candidate) int { return cmp.Compare(a.Replicas, b.Replicas) }

// nonDraining returns the members that are neither draining nor leaving.
func nonDraining(members []Member) []Member {
	return slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.Liveness.Draining() })
}

// clusterSize returns the number of nodes that determines a topic's default replica count.
// Draining members count, because they may stay or be replaced, and topics created meanwhile
// would keep too few replicas. Members do not count if they are leaving, dead and draining by
// force, replaced, or were never reached.
func clusterSize(members []Member) (n int) {
	for _, m := range members {
		gone := m.Liveness.Leaving() || (m.Liveness.Departure == DrainsForced && m.Liveness.Dead)
		if gone || m.Liveness.Impairment == NeverReached {
			continue
		}

		replaced := slices.ContainsFunc(members, func(o Member) bool { return o.Liveness.Replaces == m.Node })
		if !replaced {
			n++
		}
	}
	return n
}

// candidatesOf returns the members on which to place new partitions with the given replica
// count. It prefers healthy members. If there are too few, it adds the least loaded impaired
// members, then dead ones. Live members, including impaired ones, must form a majority of each
// partition. The topic then works, although under-replicated, so a temporary outage does not
// prevent its creation.
func candidatesOf(t *tx, members []Member, replicas int) ([]candidate, error) {
	if len(members) < replicas {
		return nil, fmt.Errorf("%w: %d members are not draining, too few for %d replicas: add a node or request fewer replicas",
			ErrTooFewNodes, len(members), replicas)
	}

	var ranks [4][]candidate // healthy, with a bad disk, unreachable, dead
	for _, m := range members {
		rank := 0
		switch l := m.Liveness; {
		case l.Dead:
			rank = 3
		case l.Down():
			rank = 2
		case l.Impairment != NotImpaired:
			rank = 1
		}
		ranks[rank] = append(ranks[rank], candidate{
			Node:       m.Node,
			load:       t.load(m.Node),
			Zone:       m.Zone,
			Disposable: m.Liveness.Disposable,
		})
	}
	if living := len(members) - len(ranks[3]); living < replicas/2+1 {
		return nil, fmt.Errorf("%w: %d of %d members are alive, too few for %d replicas", ErrTooFewNodes, living, len(members), replicas)
	}

	if t.avoid != nil {
		return bestOf(t.avoid.demoteStopping(ranks, replicas), replicas), nil
	}
	return bestOf(ranks[:], replicas), nil
}

// bestOf returns all of the best nonempty rank, and from worse ranks only enough to reach the replica count.
func bestOf(ranks [][]candidate, replicas int) []candidate {
	var nodes []candidate
	for _, rank := range ranks {
		if len(nodes) == 0 {
			nodes = rank
			continue
		}
		slices.SortStableFunc(rank, byReplicas)
		for _, c := range rank[:min(len(rank), max(0, replicas-len(nodes)))] {
			c.Dead = true
			nodes = append(nodes, c)
		}
	}

	slices.SortFunc(nodes, func(a, b candidate) int { return cmp.Compare(a.Node, b.Node) })
	return nodes
}

// place chooses distinct nodes for each partition, preferred leader first, and adds them to the
// loads in nodes. It is deterministic. At least one candidate must be alive.
//
// The leader is the live node with the fewest leaderships, then the fewest replicas. Followers
// are the nodes with the fewest replicas, then the most leaderships, since others will lead the
// next partitions. Ties rotate from the leader, one step further for each partition it leads,
// so that a failed node's partitions fail over to several nodes. Spreading over zones takes
// precedence over load.
func place(nodes []candidate, partitions, replicas int) [][]raftlog.NodeID {
	places := make([][]raftlog.NodeID, partitions)
	order := make([]int, len(nodes))
	for p := range places {
		leader := slices.IndexFunc(nodes, func(n candidate) bool { return !n.Dead })
		for i, n := range nodes {
			best := nodes[leader]
			if !n.Dead && cmp.Or(cmp.Compare(n.Leads, best.Leads), cmp.Compare(n.Replicas, best.Replicas)) < 0 {
				leader = i
			}
		}

		order[0] = leader
		followers := order[1:]
		for i := range followers {
			shifted := (uint64(i) + nodes[leader].Leads) % uint64(len(followers))
			followers[i] = (leader + 1 + int(shifted)) % len(nodes)
		}
		slices.SortStableFunc(followers, func(a, b int) int {
			return cmp.Or(
				cmp.Compare(nodes[a].Replicas, nodes[b].Replicas),
				cmp.Compare(nodes[b].Leads, nodes[a].Leads))
		})
		spreadZones(nodes, order, replicas)

		places[p] = make([]raftlog.NodeID, replicas)
		for i, n := range order[:replicas] {
			places[p][i] = nodes[n].Node
			nodes[n].Replicas++
		}
		nodes[leader].Leads++
	}
	return places
}

const maxZoneBytes = 255

// SetZone sets a member's zone; an empty zone clears it.
//
// Errors: ErrMemberNotFound, *RemovedError and *InvalidError.
func (s *Store) SetZone(ctx context.Context, node raftlog.NodeID, nonce raftlog.Nonce, zone string) error {
	_, err := s.propose(ctx, setZone{node, nonce, zone})
	return err
}

type setZone struct {
	Node  raftlog.NodeID
	Nonce raftlog.Nonce
	Zone  string
}

func (setZone) kind() CommandType { return typeSetZone }

func (c setZone) appendBody(b []byte) []byte {
	return codec.AppendBytes(append(appendUint(b, uint64(c.Node)), c.Nonce[:]...), c.Zone)
}

func (c setZone) check() error {
	if len(c.Zone) > maxZoneBytes {
		return invalid("Member.Zone", c.Zone, "up to %d bytes", maxZoneBytes)
	}
	return nil
}

func (c setZone) apply(t *tx) (any, error) {
	m, err := t.memberWithNonce(c.Node, c.Nonce)
	if err == nil && m.Zone != c.Zone {
		m.Zone = c.Zone
		t.put(keyNode(tableMember, c.Node), encodeMember(m))
		t.changes = append(t.changes, change{members: true})
	}
	return nil, err
}

// spreadZones reorders order, a ranking of nodes, so that its first replicas entries
// share zones as little as possible. The first entry stays. A node without a zone
// shares none, so without zones nothing changes.
func spreadZones(nodes []candidate, order []int, replicas int) {
	used := map[string]int{}
	for i := range replicas {
		best := i
		for k := i + 1; k < len(order); k++ {
			if used[nodes[order[k]].Zone] < used[nodes[order[best]].Zone] {
				best = k
			}
		}

		chosen := order[best]
		copy(order[i+1:], order[i:best])
		order[i] = chosen
		if zone := nodes[chosen].Zone; zone != "" {
			used[zone]++
		}
	}
}
