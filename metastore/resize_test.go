package metastore

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

func stateV4(t *testing.T, members int) memView {
	v := seeded(t, testGenesis(members))
	v.mustApply(t, setVersion{4})
	return v
}

func goldenStateV4(t *testing.T) memView {
	v := goldenState(t)
	v.mustApply(t, setVersion{4}, setZone{1, raftlog.Nonce{1}, "east"},
		createTopic{inc(3), "+coord", TopicConfig{}}, createTopic{inc(4), "table", TopicConfig{Compact: true}},
		addPartitions{inc(1), 3}, setReplicas{inc(1), 1}, startMove{MoveRequest{inc(1), 0, 0, 0, 13}, 1000})
	return v
}

func (v memView) wholeTopic(i raftlog.Incarnation) *Topic {
	x := newTx(v)
	head, _ := x.topic(i)
	return x.readPartitions(head.topic(i))
}

func TestDefaultReplicasFollowTheCluster(t *testing.T) {
	v := seeded(t, testGenesis(1))
	v.mustApply(t, setVersion{3}, createTopic{inc(1), "old", TopicConfig{}}, setVersion{4},
		createTopic{inc(2), "explicit", TopicConfig{Replicas: 1}}, createTopic{inc(3), "on-one", TopicConfig{}},
		admitNode(2), createTopic{inc(4), "on-two", TopicConfig{}},
		admitNode(3), createTopic{inc(5), "on-three", TopicConfig{}}, createTopic{inc(6), "+system", TopicConfig{}}, admitNode(4))
	replicas := func() (all []uint32) {
		for _, i := range []raftlog.Incarnation{inc(1), inc(2), inc(3), inc(4), inc(5), inc(6)} {
			all = append(all, v.wholeTopic(i).Config.Replicas)
		}
		return all
	}
	require.Equal(t, []uint32{1, 1, 3, 3, 3, 3}, replicas())
	v.mustApply(t, markDead{{2, 200}}, leaveCommands(4)[0])
	require.Equal(t, []uint32{1, 1, 3, 3, 3, 3}, replicas(), "dead members count")
	v.mustApply(t, leaveCommands(3)[0], leaveCommands(2)[0])
	require.Equal(t, []uint32{1, 1, 1, 2, 3, 1}, replicas())
	v.mustApply(t, setReplicas{inc(1), 0}, setReplicas{inc(3), 1}, admitNode(5), admitNode(6))
	require.Equal(t, []uint32{3, 1, 1, 3, 3, 3}, replicas())
}

func TestInvalidTopicChanges(t *testing.T) {
	v := stateV4(t, 3)
	v.mustApply(t, createTopic{inc(1), "plain", TopicConfig{Partitions: 2}},
		createTopic{inc(2), "table", TopicConfig{Compact: true}}, createTopic{inc(3), "+system", TopicConfig{}})
	require.Equal(t, 24*time.Hour, v.wholeTopic(inc(2)).Config.TombstoneAge)
	create := func(c TopicConfig) command { return createTopic{inc(9), "new", c} }
	for field, commands := range map[string][]command{
		"TopicConfig.Partitions":   {addPartitions{inc(1), 0}, addPartitions{inc(1), 1}, addPartitions{inc(1), MaxPartitions + 1}, addPartitions{inc(2), 2}},
		"TopicConfig.Replicas":     {setReplicas{inc(1), 4}},
		"TopicConfig.Retention":    {setRetention{inc(2), Retention{Bytes: 1}}},
		"TopicConfig.TombstoneAge": {create(TopicConfig{TombstoneAge: time.Hour}), create(TopicConfig{Compact: true, TombstoneAge: time.Millisecond})},
		"Topic.Name": {
			topicDeleting{inc(3)}, retireTopic{inc(3), 1, 1000, 61_000}, setRetention{inc(3), Retention{Bytes: 1}},
			addPartitions{inc(3), 2}, setReplicas{inc(3), 1}, createTopic{inc(9), "+", TopicConfig{}},
			seed{nil, []createTopic{{inc(9), "+seeded", TopicConfig{}}}},
		},
	} {
		for _, c := range commands {
			var bad *InvalidError
			require.ErrorAs(t, v.mustReject(t, c), &bad, "%#v", c)
			require.Equal(t, field, bad.Field)
		}
	}
	needed := v.wholeTopic(inc(1)).Partitions[0].Replicas[0].Replica
	require.ErrorIs(t, v.mustReject(t, startMove{MoveRequest{inc(1), 0, 0, 0, needed}, 1}), ErrStale)
}

func TestPlacementSpreadsZones(t *testing.T) {
	v := stateV4(t, 6)
	for n := range byte(6) {
		v.mustApply(t, setZone{raftlog.NodeID(n + 1), raftlog.Nonce{n + 1}, fmt.Sprint(n / 2)})
	}
	v.mustApply(t, createTopic{inc(1), "orders", TopicConfig{Partitions: 12}}, addPartitions{inc(1), 24})
	for _, p := range v.wholeTopic(inc(1)).Partitions {
		zones := map[raftlog.NodeID]bool{}
		for _, a := range p.Replicas {
			zones[(a.Node-1)/2] = true
			require.InDelta(t, 12, newTx(v).load(a.Node).Replicas, 1)
		}
		require.Len(t, zones, 3)
	}
}

func TestEndHoldReplacesLostSystemPartitions(t *testing.T) {
	v := stateV4(t, 3)
	before := v.mustApply(t, createTopic{inc(1), "+system", TopicConfig{Partitions: 3}}).(*Topic)
	lost := before.Partitions[1].Group
	v.mustApply(t, recovery{1, [16]byte{1}, 3000, []RecoveredMember{{1, raftlog.Nonce{1}, 1<<48 + 1}}, nil, []raftlog.GroupID{lost}}, endHold{0})
	require.Empty(t, v.wholeTopic(inc(1)).Partitions[1].Replicas)
	v.mustApply(t, endHold{1})
	c, err := loadCatalog(v)
	require.NoError(t, err)
	require.Zero(t, c.partition(lost))
	for _, p := range v.wholeTopic(inc(1)).Partitions {
		require.NotEmpty(t, p.Replicas)
		require.Equal(t, p, c.partition(p.Group))
	}
}

// Commands arrive in any order and are duplicated late. The state stays consistent,
// the catalog matches it, and no assigned replica is reported dead.
func TestRandomResizing(t *testing.T) {
	for seed := range uint64(5) {
		r, v := rand.New(rand.NewPCG(seed, 0)), stateV4(t, 4)
		v.mustApply(t, createTopic{inc(1), "a", TopicConfig{}}, createTopic{inc(2), "b", TopicConfig{}})
		cat, err := loadCatalog(v)
		require.NoError(t, err)
		history := []command{noop{}}
		for range 200 {
			topic := cat.sorted()[r.IntN(2)]
			i, p := topic.Incarnation, topic.Partitions[r.IntN(len(topic.Partitions))]
			some, end := p.Replicas[r.IntN(len(p.Replicas))].Replica, endMove{i, p.Index, p.Generation, 0}
			if p.Target != nil {
				end.Add = p.Target.Add.Replica
			}
			choices := []command{
				addPartitions{i, min(4, topic.Config.Partitions+1)}, setReplicas{i, r.Uint32N(5)},
				startMove{MoveRequest{i, p.Index, p.Generation, 0, some}, 1},
				startMove{MoveRequest{i, p.Index, p.Generation, raftlog.NodeID(r.IntN(5)), 0}, 1},
				finishMove{end}, cancelMove{end}, finishRemoval{endMove{i, p.Index, p.Generation, some}},
				history[r.IntN(len(history))],
			}
			history = append(history, choices[r.IntN(len(choices))])
			x := newTx(v)
			_, _, err := decide(x, history[len(history)-1])
			require.NoError(t, err)
			require.NoError(t, cat.apply(x.changes, x.summary()))
			v.commit(x)
			require.NoError(t, checkInvariants(v))
			loaded, err := loadCatalog(v)
			require.NoError(t, err)
			require.Equal(t, loaded, cat)
			for _, p := range cat.topics[i].Partitions {
				require.False(t, cat.replicaDead(p.Group, p.Replicas[0].Replica))
			}
		}
		v.mustApply(t, topicDeleting{inc(1)}, topicDeleted{inc(1)})
		require.NoError(t, checkInvariants(v))
	}
}
