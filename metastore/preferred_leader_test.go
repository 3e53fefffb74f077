package metastore

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

func TestPreferringALeaderReordersTheReplicas(t *testing.T) {
	v := moveState(t)
	prefer := preferLeader{inc(1), 0, 0, 16}
	require.ErrorAs(t, v.mustReject(t, prefer), new(*ClusterVersionError))

	v.mustApply(t, setVersion{OldestVersion}, prefer, prefer)
	p := newTx(v).partition(inc(1), 0)
	require.Equal(t, []Assignment{{16, 3}, {15, 2}, {14, 1}}, p.Replicas)
	require.Equal(t, []raftlog.ReplicaID{14, 15, 16}, p.FirstReplicas())
	require.Equal(t, []load{{2, 0}, {2, 1}}, []load{newTx(v).load(1), newTx(v).load(3)})
	require.Equal(t, "02020310030f020e0101030e0f1000", fmt.Sprintf("%x", appendPartition(nil, p)), "the released format 2")

	v.mustApply(t, preferLeader{inc(1), 0, 1, 15})
	require.ErrorIs(t, v.mustReject(t, prefer), ErrStale, "a late duplicate")
	require.ErrorIs(t, v.mustReject(t, preferLeader{inc(1), 0, 2, 99}), ErrStale)
	require.ErrorIs(t, v.mustReject(t, preferLeader{inc(1), 2, 0, 14}), ErrTopicNotFound)

	v.mustApply(t, startMove{MoveRequest{inc(1), 0, 2, 4, 14}, 900})
	require.ErrorIs(t, v.mustReject(t, preferLeader{inc(1), 0, 3, 16}), ErrMovePending)
}
