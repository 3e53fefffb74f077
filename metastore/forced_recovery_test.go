package metastore

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/raftlog"
)

// goldenRecovery returns a recovery command with every field set.
func goldenRecovery() recovery {
	return recovery{
		Epoch: 2, Plan: [16]byte{7}, Stamp: 1000,
		Left:   []RecoveredMember{{1, raftlog.Nonce{1}, 11}, {4, raftlog.Nonce{4}, 2<<48 + 1}},
		Forced: []ForcedGroup{{2, 12}, {4, 1<<48 + 9}}, Lost: []raftlog.GroupID{3, 5},
	}
}

// IDs allocated in the lost part of the log are not reused. Survivors stay members, and the
// others are drained.
//
// Property: R33
func TestRecoveryBeginsAnEpoch(t *testing.T) {
	v := seeded(t, testGenesis(3))
	v.mustApply(t, setVersion{2}, createTopic{inc(1), "orders", TopicConfig{Partitions: 3, Replicas: 3}})
	before := v.mustApply(t, allocateProducer{"billing", [16]byte{7}, 0, false}).(producer)
	require.Equal(t, ProducerID(1), before.ID)
	lost := map[uint64]bool{} // IDs allocated in the lost part of the log
	gone := newTx(v)
	for i := range 40 {
		_, refusal, err := decide(gone, createTopic{inc(10 + i), fmt.Sprint("gone-", i), TopicConfig{Partitions: 3, Replicas: 3}})
		require.NoError(t, err)
		require.NoError(t, refusal)
	}
	c, err := loadCatalog(gone)
	require.NoError(t, err)
	for _, topic := range c.sorted() {
		for _, p := range topic.Partitions {
			lost[uint64(p.Group)] = true
			for _, a := range p.Replicas {
				lost[uint64(a.Replica)] = topic.Name != "orders"
			}
		}
	}

	left := []RecoveredMember{{2, raftlog.Nonce{2}, 12}, {3, raftlog.Nonce{3}, 1<<48 + 90}}
	v.mustApply(t, recovery{1, [16]byte{7}, 500, left, []ForcedGroup{{2, raftlog.ReplicaID(15)}}, []raftlog.GroupID{3}})
	require.NoError(t, checkInvariants(v))
	x := newTx(v)
	require.Equal(t, cluster{testGenesis(3).ClusterID, 1, 2}, x.cluster())
	members := x.members()
	require.Len(t, members, 3)
	require.True(t, members[0].Liveness.Dead && members[0].Liveness.Departure == DrainsForced, "%+v", members[0])
	require.False(t, members[1].Liveness.Dead || members[1].Liveness.Draining(), "%+v", members[1])
	require.Equal(t, []raftlog.ReplicaID{11, 12, 1<<48 + 90}, []raftlog.ReplicaID{members[0].Replica, members[1].Replica, members[2].Replica})

	now := v.mustApply(t, allocateProducer{"billing", [16]byte{7}, 0, false}).(producer)
	require.Greater(t, now.ID, before.ID, "the id under which the lost part may have granted more")
	topic := v.mustApply(t, createTopic{inc(99), "new", TopicConfig{Partitions: 40, Replicas: 2}}).(*Topic)
	for _, p := range topic.Partitions {
		require.False(t, lost[uint64(p.Group)], "%v came again", p.Group)
		for _, a := range p.Replicas {
			require.False(t, lost[uint64(a.Replica)], "%v came again", a.Replica)
			require.NotEqual(t, raftlog.ReplicaID(1<<48+90), a.Replica)
			require.NotEqual(t, raftlog.NodeID(1), a.Node, "a lost node gets nothing")
		}
	}
	require.ErrorIs(t, v.mustReject(t, recovery{1, [16]byte{8}, 501, left, nil, nil}), ErrStale, "a second one of the same epoch")
}

// A partition that lost its majority keeps its surviving replica, if any, and its topic can be
// deleted. Other partitions are unchanged.
//
// Property: R33
func TestRecoveryKeepsSurvivingReplicas(t *testing.T) {
	v := seeded(t, testGenesis(3))
	v.mustApply(t, setVersion{2}, admitNode(4), createTopic{inc(1), "orders", TopicConfig{Partitions: 3, Replicas: 3}})
	p := newTx(v).partition(inc(1), 0)
	v.mustApply(t, startMove{MoveRequest{inc(1), 0, 0, otherThan(p, 4), p.Replicas[0].Replica}, 5})
	p = newTx(v).partition(inc(1), 0)
	kept := newTx(v).partition(inc(1), 2)
	v.mustApply(t, recovery{1, [16]byte{7}, 500, []RecoveredMember{{4, raftlog.Nonce{4}, 1<<48 + 1}},
		[]ForcedGroup{{p.Group, p.Target.Add.Replica}}, []raftlog.GroupID{p.Group + 1}})
	require.NoError(t, checkInvariants(v))
	forced, none := newTx(v).partition(inc(1), 0), newTx(v).partition(inc(1), 1)
	require.Equal(t, []Assignment{p.Target.Add}, forced.Replicas, "a move target can be the survivor")
	require.Nil(t, forced.Target)
	require.Equal(t, p.Generation+1, forced.Generation)
	require.Equal(t, p.FirstReplicas(), forced.FirstReplicas(), "the initial configuration does not change")
	require.Empty(t, none.Replicas)
	require.Equal(t, kept, newTx(v).partition(inc(1), 2))

	r := newTx(v).recoveries()
	require.Len(t, r, 1)
	require.Equal(t, Recovery{1, [16]byte{7}, 500, true, []raftlog.NodeID{1, 2, 3}, []ForcedGroup{{p.Group, p.Target.Add.Replica}}, []raftlog.GroupID{p.Group + 1}}, r[0])
	require.ErrorIs(t, v.mustReject(t, endHold{2}), raftlog.ErrRefused, "there is no later epoch")
	v.mustApply(t, endHold{1}, endHold{1})
	require.False(t, newTx(v).recoveries()[0].DestructionHeld)
	v.mustApply(t, topicDeleting{inc(1)}, topicDeleted{inc(1)})
	require.NoError(t, checkInvariants(v))
}

// otherThan returns a node up to n that has no replica of p.
func otherThan(p Partition, n raftlog.NodeID) raftlog.NodeID {
	for {
		if _, on := p.On(n); !on {
			return n
		}
		n--
	}
}

// After a random recovery of a random state, the invariants hold, the catalog matches, and
// further commands apply.
func TestRecoveryOfAnyState(t *testing.T) {
	longtest.SkipSlow(t)
	for seed := range uint64(60) {
		r := rand.New(rand.NewPCG(seed, 1))
		v := seeded(t, testGenesis(3))
		c, err := loadCatalog(v)
		require.NoError(t, err)
		step := func(cmd command) {
			x := newTx(v)
			_, _, err := decide(x, cmd)
			require.NoError(t, err, "seed %d: %T", seed, cmd)
			now := x.summary()
			v.commit(x)
			require.NoError(t, c.apply(x.changes, now))
			fresh, err := loadCatalog(v)
			require.NoError(t, err)
			require.Equal(t, fresh, c, "seed %d: %T", seed, cmd)
			require.NoError(t, checkInvariants(v), "seed %d: %T", seed, cmd)
		}
		run := func() {
			for range 30 {
				step(randomMemberCommand(r, v))
			}
		}
		step(setVersion{2})
		run()
		for epoch := uint64(1); epoch < 4; epoch++ {
			step(randomRecovery(r, c, epoch))
			run()
		}
	}
}

func randomRecovery(r *rand.Rand, c *catalog, epoch uint64) recovery {
	cmd := recovery{Epoch: epoch, Stamp: 9}
	for _, m := range c.members {
		if r.IntN(2) == 0 || m.Node == c.members[len(c.members)-1].Node && len(cmd.Left) == 0 {
			cmd.Left = append(cmd.Left, RecoveredMember{m.Node, m.Nonce, raftlog.ReplicaID(makeID(epoch, uint64(len(cmd.Left)+1)))})
		}
	}
	for _, g := range c.groups {
		for _, p := range c.topics[g.topic].Partitions {
			switch r.IntN(3) {
			case 0:
				cmd.Lost = append(cmd.Lost, p.Group)
			case 1:
				if len(p.Replicas) > 0 {
					cmd.Forced = append(cmd.Forced, ForcedGroup{p.Group, p.Replicas[r.IntN(len(p.Replicas))].Replica})
				}
			}
		}
	}
	return cmd
}

// The epoch is in the high bits of an ID, which an int may not have.
func TestRecoveryOrdersGroupsOfDifferentEpochs(t *testing.T) {
	for _, epoch := range []uint64{1, maxEpoch} {
		earlier := ForcedGroup{9, 12}
		later := ForcedGroup{raftlog.GroupID(makeID(epoch, 2)), 13}
		c := goldenRecovery()

		c.Forced = []ForcedGroup{earlier, later}
		require.NoError(t, c.check())
		c.Forced = []ForcedGroup{later, earlier}
		require.Error(t, c.check())
	}
}
