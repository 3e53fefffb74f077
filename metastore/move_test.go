package metastore

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

// moveState returns a state with five nodes and a topic of two partitions on nodes 1 to 3.
// Replicas 14 to 16 hold the first partition.
func moveState(t *testing.T) memView {
	v := seeded(t, testGenesis(3)).atVersion2(t)
	v.mustApply(t, createTopic{inc(1), "orders", TopicConfig{Partitions: 2}}, admitNode(4), admitNode(5))
	require.Equal(t, []Assignment{{14, 1}, {15, 2}, {16, 3}}, newTx(v).partition(inc(1), 0).Replicas)
	return v
}

// The new replica gets a new ID and the old one's position, and the loads are updated.
func TestAMoveReplacesAReplica(t *testing.T) {
	v := moveState(t)
	before := newTx(v).load(1)
	c := startMove{MoveRequest{inc(1), 0, 0, 4, 14}, 900}
	p := v.mustApply(t, c).(Partition)
	require.Equal(t, Partition{
		Index: 0, Group: 2, Replicas: []Assignment{{14, 1}, {15, 2}, {16, 3}}, Generation: 1,
		Target: &Target{Add: Assignment{22, 4}, Remove: 14, Started: 900}, first: []raftlog.ReplicaID{14, 15, 16},
	}, p)
	require.Equal(t, load{1, 0}, newTx(v).load(4), "move targets count")
	c.Stamp = 950
	require.Equal(t, p, v.mustApply(t, c), "asked again")

	finish := finishMove{endMove{inc(1), 0, 1, 22}}
	v.mustApply(t, finish, finish)
	p = newTx(v).partition(inc(1), 0)
	require.Equal(t, []Assignment{{22, 4}, {15, 2}, {16, 3}}, p.Replicas)
	require.Equal(t, uint64(2), p.Generation)
	require.Nil(t, p.Target)
	require.Equal(t, []raftlog.ReplicaID{14, 15, 16}, p.FirstReplicas(), "the initial configuration never changes")
	require.Equal(t, load{1, 1}, newTx(v).load(4), "it leads what the other led")
	require.Equal(t, load{before.Replicas - 1, before.Leads - 1}, newTx(v).load(1))
	require.ErrorIs(t, v.mustReject(t, cancelMove{endMove{inc(1), 0, 1, 22}}), ErrStale, "it was finished")

	p = v.mustApply(t, startMove{MoveRequest{inc(1), 0, 2, 1, 0}, 990}).(Partition)
	require.Equal(t, raftlog.ReplicaID(23), p.Target.Add.Replica, "a node that returns gets a new replica ID")
	v.mustApply(t, finishMove{endMove{inc(1), 0, 3, 23}})
	p = newTx(v).partition(inc(1), 0)
	require.Equal(t, []Assignment{{22, 4}, {15, 2}, {16, 3}, {23, 1}}, p.Replicas, "one more")
	require.Equal(t, []raftlog.ReplicaID{14, 15, 16}, p.FirstReplicas())
}

func TestAMoveIsCancelled(t *testing.T) {
	v := moveState(t)
	before := newTx(v).load(4)
	v.mustApply(t, startMove{MoveRequest{inc(1), 1, 0, 4, 18}, 900})
	cancel := cancelMove{endMove{inc(1), 1, 1, 22}}
	v.mustApply(t, cancel, cancel)
	require.ErrorIs(t, v.mustReject(t, finishMove{endMove{inc(1), 1, 1, 22}}), ErrStale, "it was cancelled")
	require.Equal(t, before, newTx(v).load(4))
	p := newTx(v).partition(inc(1), 1)
	require.Nil(t, p.Target)
	require.Equal(t, uint64(2), p.Generation)
	p = v.mustApply(t, startMove{MoveRequest{inc(1), 1, 2, 4, 18}, 950}).(Partition)
	require.Equal(t, raftlog.ReplicaID(23), p.Target.Add.Replica, "an id is used once")
}

// Each step of a move is a compare-and-swap.
//
// Property: M1
func TestMoveRefusals(t *testing.T) {
	start := func(index uint32, generation uint64, to raftlog.NodeID, remove raftlog.ReplicaID) startMove {
		return startMove{MoveRequest{inc(1), index, generation, to, remove}, 900}
	}
	elsewhere := start(0, 0, 4, 14)
	elsewhere.Incarnation = inc(7)
	for name, c := range map[string]struct {
		before  []command
		command command
		want    error
	}{
		"no topic":             {nil, elsewhere, ErrTopicNotFound},
		"no partition":         {nil, start(2, 0, 4, 14), ErrTopicNotFound},
		"no node":              {nil, start(0, 0, 9, 14), ErrMemberNotFound},
		"a removed node":       {leaveCommands(4), start(0, 0, 4, 14), &RemovedError{4, "node-4"}},
		"a dead node":          {[]command{markDead{{4, 400}}}, start(0, 0, 4, 14), ErrMemberDead},
		"a draining node":      {[]command{setDeparture{4, raftlog.Nonce{4}, Drains}}, start(0, 0, 4, 14), ErrMemberDraining},
		"a node that holds it": {nil, start(0, 0, 3, 14), ErrReplicaExists},
		"no such replica":      {nil, start(0, 0, 4, 18), ErrStale},
		"a later generation":   {nil, start(0, 1, 4, 14), ErrStale},
		"an earlier one":       {[]command{start(0, 0, 4, 14), cancelMove{endMove{inc(1), 0, 1, 22}}}, start(0, 0, 5, 14), ErrStale},
		"a move is under way":  {[]command{start(0, 0, 4, 14)}, start(0, 1, 5, 15), ErrMovePending},
		"another one won":      {[]command{start(0, 0, 4, 14)}, start(0, 0, 5, 14), ErrStale},
		"it is being deleted":  {[]command{topicDeleting{inc(1)}}, start(0, 0, 4, 14), ErrTopicDeleting},
		"finish: none":         {nil, finishMove{endMove{inc(1), 0, 0, 14}}, ErrStale},
		"finish: another add":  {[]command{start(0, 0, 4, 14)}, finishMove{endMove{inc(1), 0, 1, 21}}, ErrStale},
		"finish: another gen":  {[]command{start(0, 0, 4, 14)}, finishMove{endMove{inc(1), 0, 2, 22}}, ErrStale},
		"finish: no topic":     {nil, finishMove{endMove{inc(7), 0, 1, 22}}, ErrTopicNotFound},
		"cancel: another add":  {[]command{start(0, 0, 4, 14)}, cancelMove{endMove{inc(1), 0, 1, 21}}, ErrStale},
		"cancel: another gen":  {[]command{start(0, 0, 4, 14)}, cancelMove{endMove{inc(1), 0, 0, 22}}, ErrStale},
		"cancel: no partition": {nil, cancelMove{endMove{inc(1), 5, 1, 22}}, ErrTopicNotFound},
	} {
		t.Run(name, func(t *testing.T) {
			v := moveState(t)
			v.mustApply(t, c.before...)
			err := v.mustReject(t, c.command)
			if removed, ok := c.want.(*RemovedError); ok {
				require.Equal(t, removed, err)
				return
			}
			require.ErrorIs(t, err, c.want)
		})
	}
}

func TestEightMovesAtATime(t *testing.T) {
	v := seeded(t, testGenesis(3)).atVersion2(t)
	v.mustApply(t, admitNode(4), createTopic{inc(1), "orders", TopicConfig{Partitions: 10, Replicas: 3}}, createTopic{inc(2), "mails", TopicConfig{Partitions: 1, Replicas: 1}})
	start := func(i int, to raftlog.NodeID) startMove {
		return startMove{MoveRequest{inc(1), uint32(i), 0, to, 0}, 900}
	}
	outsider := func(i int) raftlog.NodeID {
		for n := raftlog.NodeID(1); ; n++ {
			if _, on := newTx(v).partition(inc(1), uint32(i)).On(n); !on {
				return n
			}
		}
	}
	for i := range MaxMoves {
		v.mustApply(t, start(i, outsider(i)))
	}
	require.ErrorIs(t, v.mustReject(t, start(8, outsider(8))), ErrTooManyMoves)
	first := newTx(v).partition(inc(1), 0)
	v.mustApply(t, finishMove{endMove{inc(1), 0, 1, first.Target.Add.Replica}}, start(8, outsider(8)))
	require.ErrorIs(t, v.mustReject(t, start(9, outsider(9))), ErrTooManyMoves)
	v.mustApply(t, topicDeleting{inc(1)}, topicDeleted{inc(1)})
	require.Zero(t, newTx(v).moves(), "they end with their topic")
	for n := raftlog.NodeID(1); n <= 4; n++ {
		require.LessOrEqual(t, newTx(v).load(n).Replicas, uint64(1))
	}
}

// At every index of a log, a replica reported dead is unassigned and stays dead in all later
// states.
func TestReplicaDeadIsPermanent(t *testing.T) {
	v := moveState(t)
	steps := []command{
		noop{},
		startMove{MoveRequest{inc(1), 0, 0, 4, 14}, 1}, finishMove{endMove{inc(1), 0, 1, 22}},
		startMove{MoveRequest{inc(1), 1, 0, 5, 0}, 1}, cancelMove{endMove{inc(1), 1, 1, 23}},
		createTopic{inc(2), "mails", TopicConfig{Partitions: 2, Replicas: 2}},
		admitNode(6), topicDeleting{inc(1)}, topicDeleted{inc(1)},
	}
	steps = append(steps, leaveCommands(6)...)
	dead := map[string]bool{}
	for _, c := range steps {
		v.mustApply(t, c)
		catalog, err := loadCatalog(v)
		require.NoError(t, err)
		living := map[string]bool{}
		place := func(g raftlog.GroupID, r raftlog.ReplicaID) string { return fmt.Sprint(g, "/", r) }
		for _, m := range catalog.members {
			living[place(1, m.Replica)] = true
		}
		for _, topic := range catalog.topics {
			for _, p := range topic.Partitions {
				for _, a := range p.Replicas {
					living[place(p.Group, a.Replica)] = true
				}
				if p.Target != nil {
					living[place(p.Group, p.Target.Add.Replica)] = true
				}
			}
		}
		for g := raftlog.GroupID(0); g < 10; g++ {
			for r := raftlog.ReplicaID(0); r < 40; r++ {
				says := catalog.replicaDead(g, r)
				require.False(t, says && living[place(g, r)], "%T: %v/%v", c, g, r)
				require.True(t, says || !dead[place(g, r)], "%T: %v/%v was dead", c, g, r)
				dead[place(g, r)] = says
				require.Equal(t, r > 0 && uint64(r) < catalog.nextReplica && !living[place(g, r)], says, "%T: %v/%v", c, g, r)
			}
		}
		require.False(t, catalog.replicaDead(1, raftlog.ReplicaID(makeID(1, 3))), "of a later recovery epoch")
	}
	require.True(t, dead["g2/r14"], "%v", dead)
	empty, err := loadCatalog(memView{})
	require.NoError(t, err)
	require.False(t, empty.replicaDead(1, 1), "an empty state knows nothing")
}

// Unassigned replicas of an older recovery epoch are dead.
func TestAnOlderEpochsReplicasAreDead(t *testing.T) {
	g := testGenesis(1)
	g.Epoch = 3
	g.Members[0].Node, g.Members[0].Replica = raftlog.NodeID(makeID(3, 9)), raftlog.ReplicaID(makeID(3, 40))
	c, err := loadCatalog(seeded(t, g))
	require.NoError(t, err)
	require.True(t, c.replicaDead(1, raftlog.ReplicaID(makeID(2, 500))))
	require.True(t, c.replicaDead(1, raftlog.ReplicaID(makeID(3, 39))))
	require.False(t, c.replicaDead(1, raftlog.ReplicaID(makeID(3, 40))))
	require.False(t, c.replicaDead(1, raftlog.ReplicaID(makeID(3, 41))))
}
