//go:build integration

package programs

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// An oracle decides from the faults and the placement alone what the availability promise
// of docs/guarantees.md requires. Nodes are numbered as in testcluster; -1 is no node.
type oracle struct {
	nodes      int
	down       []int // dead, or not yet a member
	badDisk    []int
	undialable []int
	cuts       []link

	metadata   raftGroup
	partitions map[stele.TopicPartition]raftGroup

	outdated []outdatedNode
}

// An outdatedNode has a disk that writes nothing, so it keeps the placement that it knew when the disk failed.
type outdatedNode struct {
	node  int
	known map[stele.TopicPartition]raftGroup
}

// A link is one direction between two nodes.
type link struct{ from, to int }

// A raftGroup lists the nodes of a group's replicas.
type raftGroup struct {
	voters, outgoing []int // outgoing is set during a joint change
	assigned         []int // by the metadata
}

func (o *oracle) all(is func(int) bool) (nodes []int) {
	for i := range o.nodes {
		if is(i) {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

func (o *oracle) online(i int) bool {
	return i >= 0 && !slices.Contains(o.down, i) && !slices.Contains(o.undialable, i)
}

func (o *oracle) healthy(i int) bool { return o.online(i) && !slices.Contains(o.badDisk, i) }

func (o *oracle) linked(a, b int) bool {
	return o.online(a) && o.online(b) && !slices.Contains(o.cuts, link{a, b}) && !slices.Contains(o.cuts, link{b, a})
}

// reaches reports whether two nodes are linked directly or through one peer.
func (o *oracle) reaches(a, b int) bool {
	return len(o.all(func(peer int) bool { return o.linked(a, peer) && o.linked(peer, b) })) > 0
}

func every[T any](values []T, is func(T) bool) bool {
	return !slices.ContainsFunc(values, func(v T) bool { return !is(v) })
}

// quorum reports whether the nodes that satisfy in are a quorum of g.
func (g raftGroup) quorum(in func(int) bool) bool {
	majority := func(voters []int) bool {
		return 2*len(slices.DeleteFunc(slices.Clone(voters), in)) < len(voters)
	}
	return majority(g.voters) && (len(g.outgoing) == 0 || majority(g.outgoing))
}

// available reports whether g has a quorum of healthy nodes that are all linked.
func (o *oracle) available(g raftGroup) bool {
	for set := range 1 << o.nodes {
		in := func(i int) bool { return i >= 0 && set>>i&1 == 1 }
		if nodes := o.all(in); g.quorum(in) && every(nodes, func(a int) bool {
			return o.healthy(a) && every(nodes, func(b int) bool { return o.linked(a, b) })
		}) {
			return true
		}
	}
	return false
}

// leaders returns the healthy nodes that could keep the leadership of g.
func (o *oracle) leaders(g raftGroup) []int {
	return o.all(func(i int) bool {
		return o.healthy(i) && slices.Contains(slices.Concat(g.voters, g.outgoing), i) &&
			g.quorum(func(j int) bool { return o.linked(i, j) })
	})
}

// serves reports whether g must answer a node, whichever replica leads it.
func (o *oracle) serves(node int, g raftGroup) bool {
	return o.healthy(node) && o.available(g) && every(o.leaders(g), func(leader int) bool { return o.reaches(node, leader) })
}

// A promise says whether an operation must succeed.
type promise func(*oracle) bool

// uses is the promise for a node's operation on the metadata and some partitions.
func uses(node int, partitions ...stele.TopicPartition) promise {
	return func(o *oracle) bool {
		return o.serves(node, o.metadata) &&
			every(partitions, func(tp stele.TopicPartition) bool { return o.serves(node, o.partitions[tp]) })
	}
}

// sends is the promise for a delivery by the leader of one partition to others.
func sends(from stele.TopicPartition, to ...stele.TopicPartition) promise {
	return func(o *oracle) bool {
		g := o.partitions[from]
		return o.available(g) && every(o.leaders(g), func(leader int) bool { return uses(leader, to...)(o) })
	}
}

// consumes is the promise for a group that has a member on every node. Any member that
// reaches the coordinator may own the partition.
func consumes(coordinator, partition stele.TopicPartition) promise {
	return func(o *oracle) bool {
		members := o.all(func(i int) bool { return o.healthy(i) && o.inGroup(i, coordinator) })
		served := every(members, func(i int) bool { return uses(i, coordinator, partition)(o) })
		return len(members) > 0 && served && !o.movedAway(coordinator, partition)
	}
}

// inGroup reports whether a consumer on node i can stay a member of the group with the given coordinator.
func (o *oracle) inGroup(i int, coordinator stele.TopicPartition) bool {
	return slices.ContainsFunc(o.leaders(o.partitions[coordinator]), func(l int) bool { return o.reaches(i, l) })
}

// movedAway reports whether a partition has left all the nodes on which a group's member on an outdatedNode looks for it.
// Such a node always has a consumer of each group: disks fail only on founders, and each of them runs the application.
func (o *oracle) movedAway(coordinator, tp stele.TopicPartition) bool {
	holds := func(i int) bool { return slices.Contains(o.partitions[tp].voters, i) }

	return slices.ContainsFunc(o.outdated, func(n outdatedNode) bool {
		return o.inGroup(n.node, coordinator) && !slices.ContainsFunc(n.known[tp].assigned, holds)
	})
}

func (p promise) and(q promise) promise { return func(o *oracle) bool { return p(o) && q(o) } }

// mustRebuild reports whether g has a replica on a dead node that must be replaced.
func (o *oracle) mustRebuild(g raftGroup) bool {
	leaders := o.leaders(g)
	spares := o.all(func(i int) bool {
		return !slices.Contains(g.assigned, i) && o.serves(i, o.metadata) && every(leaders, func(l int) bool { return o.linked(i, l) })
	})
	return slices.ContainsFunc(g.assigned, func(i int) bool { return slices.Contains(o.down, i) }) &&
		o.available(g) && every(leaders, func(l int) bool { return o.serves(l, o.metadata) }) && len(spares) > 0
}

func TestOracleExcusesAGroupOnlyIfEveryReplicaHasMoved(t *testing.T) {
	coordinator := stele.TopicPartition{Topic: "+coord"}
	events := stele.TopicPartition{Topic: "events"}
	on := func(nodes ...int) raftGroup { return raftGroup{voters: nodes, assigned: nodes} }

	promised := func(before, now raftGroup, down ...int) bool {
		return consumes(coordinator, events)(&oracle{
			nodes:      5,
			down:       down,
			badDisk:    []int{4},
			metadata:   on(0, 1, 2),
			partitions: map[stele.TopicPartition]raftGroup{coordinator: on(0, 1, 2), events: now},
			outdated:   []outdatedNode{{4, map[stele.TopicPartition]raftGroup{events: before}}},
		})
	}

	require.True(t, promised(on(0), on(0)))
	require.True(t, promised(on(0, 1, 4), on(1, 2, 3)))
	require.False(t, promised(on(0), on(3)))
	require.True(t, promised(on(0), on(3), 4), "the consumer of a dead node keeps no partition")
}

func TestProgressOracle(t *testing.T) {
	on := func(nodes ...int) raftGroup { return raftGroup{voters: nodes, assigned: nodes} }
	for _, tc := range []struct {
		name    string
		faults  oracle
		group   raftGroup
		serves  []int
		rebuild bool
	}{
		{"no fault", oracle{}, on(0, 1, 2), []int{0, 1, 2, 3, 4}, false},
		{"a dead replica", oracle{down: []int{0}}, on(0, 1, 2), []int{1, 2, 3, 4}, true},
		{"a dead majority", oracle{down: []int{0, 1}}, on(0, 1, 2), nil, false},
		{"half is dead", oracle{down: []int{0}}, on(0, 1), nil, false},
		{"a replica never ran", oracle{down: []int{0}}, on(0, 1, -1), nil, false},
		{"no spare", oracle{down: []int{0}}, on(0, 1, 2, 3, 4), []int{1, 2, 3, 4}, false},
		{"the spare's disk is bad", oracle{down: []int{0}, badDisk: []int{4}}, on(0, 1, 2, 3), []int{1, 2, 3}, false},
		{"no metadata", oracle{down: []int{0, 3}, badDisk: []int{4}}, on(0, 1, 2), []int{1, 2}, false},
		{"dead and undialable", oracle{down: []int{0}, undialable: []int{1}}, on(0, 1, 2), nil, false},
		{"a one-way cut in the majority", oracle{down: []int{0}, cuts: []link{{1, 2}}}, on(0, 1, 2), nil, false},
		{"through a peer", oracle{cuts: []link{{0, 1}}}, on(1), []int{0, 1, 2, 3, 4}, false},
		{"through two peers", oracle{down: []int{4}, cuts: []link{{0, 2}, {0, 3}, {1, 3}}}, on(3), []int{1, 2, 3}, false},
		{"the outgoing majority is dead", oracle{down: []int{0}}, raftGroup{voters: []int{1, 2, 3}, outgoing: []int{0, 1}}, nil, false},
	} {
		o := tc.faults
		o.nodes, o.metadata = 5, on(0, 1, 2, 3, 4)
		require.Equal(t, tc.serves, o.all(func(i int) bool { return o.serves(i, tc.group) }), tc.name)
		require.Equal(t, tc.rebuild, o.mustRebuild(tc.group), tc.name)
	}
}
