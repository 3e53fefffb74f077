package metastore

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
)

// growingPartitions returns a partition with a move that waits, one with a pair, and one with a stuck pair.
func growingPartitions() (all []Partition) {
	for _, target := range []Target{
		{Add: Assignment{15, 2}, Started: 1000, Waits: true},
		{Add: Assignment{15, 2}, Started: 1000, Second: Assignment{300, 3}},
		{Add: Assignment{15, 2}, Started: 1000, Second: Assignment{300, 3}, Stuck: true},
	} {
		all = append(all, Partition{Group: 7, Replicas: []Assignment{{14, 1}}, Generation: 2, Target: &target, first: []raftlog.ReplicaID{14}})
	}
	return all
}

func TestTheRecordsOfGrowingPartitions(t *testing.T) {
	const head = "0207010e0102010e"
	want := []struct{ stored, forClients string }{
		{"050f0200e807", "00"},
		{"030f0200e807ac0203", "010f0200e807"},
		{"040f0200e807ac0203", "020f0200e807"},
	}

	for i, p := range growingPartitions() {
		b := appendPartition(nil, p)
		require.Equal(t, head+want[i].stored, fmt.Sprintf("%x", b))
		d := newDecoder(b)
		require.Equal(t, p, d.partition(0))

		// Release 0.13.0 reads no move above 2.
		topic := &Topic{Name: "orders", Partitions: []Partition{p}}
		for _, sent := range [][]byte{appendMirrored(nil, topic), appendTopic(nil, topic)} {
			require.Regexp(t, head+want[i].forClients+"$", fmt.Sprintf("%x", sent))
		}
	}
}

// pairState returns a state with three nodes, and a topic whose only replica, 14, is on node 1.
func pairState(t *testing.T) memView {
	v := seeded(t, testGenesis(3)).atVersion2(t)
	v.mustApply(t, setVersion{since.PairedMoves}, createTopic{inc(1), "orders", TopicConfig{Partitions: 1, Replicas: 1}})
	return v
}

func pairOf(generation uint64, to, second raftlog.NodeID) startPair {
	return startPair{startMove{MoveRequest{inc(1), 0, generation, to, 0}, 900}, second}
}

func TestAPairAddsBothReplicasOrNeither(t *testing.T) {
	v := pairState(t)
	require.ErrorIs(t, v.mustReject(t, pairOf(0, 2, 1)), ErrReplicaExists)

	v.mustApply(t, pairOf(0, 2, 3), pairOf(0, 2, 3), cancelMove{endMove{inc(1), 0, 1, 15}})
	require.Zero(t, newTx(v).load(2))
	require.Zero(t, newTx(v).load(3))

	v.mustApply(t, pairOf(2, 2, 3), finishMove{endMove{inc(1), 0, 3, 17}})
	require.Equal(t, []Assignment{{14, 1}, {17, 2}, {18, 3}}, newTx(v).partition(inc(1), 0).Replicas)
	require.Zero(t, newTx(v).moves())
}

// A leader that may be promoting the first replica must not find a second one in its move.
func TestOnlyAMoveThatWaitsBecomesAPair(t *testing.T) {
	v := pairState(t)
	v.mustApply(t, startMove{MoveRequest{inc(1), 0, 0, 2, 0}, 900})
	require.ErrorIs(t, v.mustReject(t, pairOf(1, 2, 3)), ErrMovePending)

	wait := setMoveWaits{inc(1), 0, 1, 15, true}
	v.mustApply(t, wait, wait)
	require.Zero(t, newTx(v).moves(), "it has freed its slot")

	v.mustApply(t, setMoveWaits{inc(1), 0, 2, 15, false})
	require.ErrorIs(t, v.mustReject(t, pairOf(2, 2, 3)), ErrStale)
	require.ErrorIs(t, v.mustReject(t, wait), ErrStale, "a late duplicate")

	v.mustApply(t, setMoveWaits{inc(1), 0, 3, 15, true}, pairOf(4, 2, 3))
	require.ErrorIs(t, v.mustReject(t, setMoveWaits{inc(1), 0, 4, 15, false}), ErrStale)
	require.Equal(t, []Assignment{{15, 2}, {16, 3}}, newTx(v).partition(inc(1), 0).Target.Added())
}

func TestAPairKeepsEitherOfItsReplicas(t *testing.T) {
	for kept, lost := range map[Assignment]raftlog.NodeID{{15, 2}: 3, {16, 3}: 2} {
		v := pairState(t)
		v.mustApply(t, pairOf(0, 2, 3))
		require.ErrorIs(t, v.mustReject(t, setMoveWaits{inc(1), 0, 1, 14, false}), ErrStale, "the move does not add that replica")

		keep := setMoveWaits{inc(1), 0, 1, kept.Replica, false}
		v.mustApply(t, keep, keep)
		require.Equal(t, &Target{Add: kept, Started: 900}, newTx(v).partition(inc(1), 0).Target)
		require.Zero(t, newTx(v).load(lost))
		require.EqualValues(t, 1, newTx(v).moves())
	}
}
