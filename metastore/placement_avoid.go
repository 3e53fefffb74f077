package metastore

import (
	"cmp"
	"context"
	"slices"

	"github.com/stelelog/stele/raftlog"
)

// avoidance is the result of Config.Avoid. Only the leader knows it, so it travels in the command.
type avoidance struct{ Stopping, Recent []raftlog.NodeID }

// placeAvoiding applies a command that places partitions, with three rules that outrank zones and
// load. Each holds only where there are enough other members, so it rejects nothing that the command
// alone would accept.
//
//  1. Stopping members get no replica.
//  2. Each partition has a majority on members that are not disposable.
//  3. Each partition has a majority on members that are not recent.
type placeAvoiding struct {
	avoidance
	Command command
}

func (placeAvoiding) kind() CommandType { return typePlaceAvoiding }
func (c placeAvoiding) check() error    { return c.Command.check() }

func (c placeAvoiding) appendBody(b []byte) []byte {
	for _, nodes := range [][]raftlog.NodeID{c.Stopping, c.Recent} {
		b = appendUint(b, uint64(len(nodes)))
		for _, node := range nodes {
			b = appendUint(b, uint64(node))
		}
	}
	return append(b, encodeCommand(c.Command)...)
}

func (d *decoder) placeAvoiding() (c placeAvoiding) {
	for _, nodes := range []*[]raftlog.NodeID{&c.Stopping, &c.Recent} {
		for range d.Count(1) {
			*nodes = append(*nodes, raftlog.NodeID(d.Uvarint()))
		}
	}
	c.Command = d.wrapped(func(r rules) bool { return r.effect == placesPartitions })
	return c
}

func (c placeAvoiding) apply(t *tx) (any, error) {
	t.avoid = &c.avoidance // t belongs to this command alone
	return c.Command.apply(t)
}

// withAvoidance returns what the leader proposes for an encoded command that places partitions.
func (s *Store) withAvoidance(ctx context.Context, data []byte) []byte {
	// A node also leads before it has caught up, for members of an older release.
	if s.ClusterVersion() < OldestVersion || !s.group.Status().Role.IsLeader() {
		return data
	}

	var a avoidance
	if s.config.Avoid != nil {
		a.Stopping, a.Recent = s.config.Avoid(ctx)
	}
	if len(a.Stopping) == 0 && len(a.Recent) == 0 && !mixesDisks(nonDraining(s.Members())) {
		return data
	}

	c, err := decodeCommand(data, s.config.Newest)
	if err != nil {
		return data
	}
	wrapped := encodeCommand(placeAvoiding{a, c})
	if len(wrapped) > maxCommandBytes { // a seed may be at the limit already
		return data
	}
	return wrapped
}

// mixesDisks reports whether some members are disposable and others are not.
func mixesDisks(members []Member) bool {
	return slices.ContainsFunc(members, func(m Member) bool { return m.Liveness.Disposable != members[0].Liveness.Disposable })
}

// demoteStopping refines the ranks of candidatesOf: stopping members follow the others that can be reached.
func (a avoidance) demoteStopping(ranks [4][]candidate, replicas int) [][]candidate {
	healthy, stopping := a.splitStopping(ranks[0])
	badDisk, stoppingBadDisk := a.splitStopping(ranks[1])

	// A partition with its majority on bad disks accepts no writes, so stopping members complete that majority.
	slices.SortStableFunc(stopping, byReplicas)
	needed := min(len(stopping), max(0, replicas/2+1-len(healthy)))

	return [][]candidate{healthy, slices.Clip(stopping[:needed]), badDisk, stopping[needed:], stoppingBadDisk, ranks[2], ranks[3]}
}

func (a avoidance) splitStopping(nodes []candidate) (staying, stopping []candidate) {
	for _, n := range nodes {
		if slices.Contains(a.Stopping, n.Node) {
			stopping = append(stopping, n)
		} else {
			staying = append(staying, n)
		}
	}
	return staying, stopping
}

// place is like the function place, but first chooses a majority among the most dependable nodes.
func (a avoidance) place(nodes []candidate, partitions, replicas int) [][]raftlog.NodeID {
	var all, fixed, established []*candidate
	for i := range nodes {
		n := &nodes[i]
		all = append(all, n)
		if !n.Disposable {
			fixed = append(fixed, n)
		}
	}

	majority := replicas/2 + 1
	dependable := all
	if len(fixed) >= majority {
		dependable = fixed
	}
	for _, n := range dependable {
		if !slices.Contains(a.Recent, n.Node) {
			established = append(established, n)
		}
	}
	if len(established) >= majority {
		dependable = established
	}

	// Every choice keeps the rules. This covers all lists with a Dead candidate, which must not lead.
	if len(nodes)-len(dependable) <= replicas-majority || len(nodes) == replicas {
		return place(nodes, partitions, replicas)
	}

	places := make([][]raftlog.NodeID, partitions)
	for p := range places {
		chosen := extend(nil, dependable, majority)
		chosen = extend(chosen, all, replicas)

		slices.SortStableFunc(chosen, func(a, b *candidate) int { return cmp.Compare(a.Leads, b.Leads) })
		chosen[0].Leads++
		for _, n := range chosen {
			n.Replicas++
			places[p] = append(places[p], n.Node)
		}
	}
	return places
}

// extend adds nodes of from to chosen until it has total. It prefers the least used zone, then the
// fewest replicas, then the fewest leaderships.
func extend(chosen, from []*candidate, total int) []*candidate {
	inZone := func(of *candidate) (n int) {
		for _, c := range chosen {
			if c.Zone != "" && c.Zone == of.Zone {
				n++
			}
		}
		return n
	}

	for len(chosen) < total {
		free := slices.DeleteFunc(slices.Clone(from), func(n *candidate) bool { return slices.Contains(chosen, n) })
		chosen = append(chosen, slices.MinFunc(free, func(a, b *candidate) int {
			return cmp.Or(cmp.Compare(inZone(a), inZone(b)), byReplicas(*a, *b), cmp.Compare(a.Leads, b.Leads))
		}))
	}
	return chosen
}
