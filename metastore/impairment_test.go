package metastore

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

func TestStuckMovesAreNotCounted(t *testing.T) {
	ends := map[string][]command{
		"finished": {finishMove{endMove{inc(1), 0, 1, 22}}},
		"canceled": {cancelMove{endMove{inc(1), 0, 1, 22}}},
		"deleted":  {topicDeleting{inc(1)}, topicDeleted{inc(1)}},
	}
	for name, end := range ends {
		v := moveState(t)
		stuck, resumed := setMoveStuck{inc(1), 0, 1, true}, setMoveStuck{inc(1), 0, 1, false}
		v.mustApply(t, startMove{MoveRequest{inc(1), 0, 0, 4, 14}, 900})
		require.ErrorAs(t, v.mustReject(t, stuck), new(*ClusterVersionError))
		v.mustApply(t, setVersion{5}, stuck, stuck)
		require.Zero(t, newTx(v).moves())
		require.Equal(t, &Target{Add: Assignment{22, 4}, Remove: 14, Started: 900, Stuck: true}, newTx(v).partition(inc(1), 0).Target)
		require.ErrorIs(t, v.mustReject(t, setMoveStuck{inc(1), 0, 2, false}), ErrStale)
		v.mustApply(t, resumed, resumed)
		require.EqualValues(t, 1, newTx(v).moves())
		v.mustApply(t, stuck)
		v.mustApply(t, end...)
		require.Zero(t, newTx(v).moves(), name)
	}
}

func TestImpairedMembersAreALastResort(t *testing.T) {
	v := seeded(t, testGenesis(3)).atVersion2(t)
	v.mustApply(t, setVersion{5}, admitUnreached{admitNode(4)}, markDead{{1, 0}}, setImpairment{2, DiskFull})
	for replicas, want := range map[int][]raftlog.NodeID{1: {3}, 2: {2, 3}, 3: {2, 3, 4}, 4: {1, 2, 3, 4}} {
		x := newTx(v)
		nodes, err := candidatesOf(x, x.members(), replicas)
		require.NoError(t, err)
		for _, on := range place(nodes, 4, replicas) {
			require.ElementsMatch(t, want, on)
			require.EqualValues(t, 3, on[0])
		}
	}
	v.mustApply(t, setImpairment{3, DiskFull}, createTopic{inc(1), "orders", TopicConfig{}})
	require.Equal(t, 3, clusterSize(newTx(v).members()))
	require.ErrorIs(t, v.mustReject(t, setImpairment{9, DiskFull}), ErrMemberNotFound)
}
