package metastore

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

// leaveAutomatically returns the command with which a disposable node begins to drain, given the state v.
func leaveAutomatically(v memView, node byte) changeMember {
	return changeMember{setDeparture{raftlog.NodeID(node), raftlog.Nonce{node}, Drains}, true, true, digestMembers(newTx(v).members())}
}

func TestAChangeOfAMemberNeedsTheMembersThatItSaw(t *testing.T) {
	for name, between := range map[string]command{
		"a departure": setDeparture{2, raftlog.Nonce{2}, Drains},
		"a death":     markDead{{2, 0}},
		"a join":      admitNode(4),
	} {
		v := seeded(t, testGenesis(3))
		leave := leaveAutomatically(v, 1)
		require.ErrorAs(t, v.mustReject(t, leave), new(*ClusterVersionError))

		v.mustApply(t, setVersion{OldestVersion}, between)
		require.ErrorIs(t, v.mustReject(t, leave), ErrStale, name)

		leave = leaveAutomatically(v, 1)
		v.mustApply(t, heartbeats{{Heartbeat{3, raftlog.Nonce{3}, NewestCommand}, 1000}}, leave)
		require.Equal(t, Liveness{Departure: Drains, Disposable: true, Automatic: true}, newTx(v).liveness(1))
	}
}

func TestOnlyADepartureThatNoOperatorTouchedStaysAutomatic(t *testing.T) {
	for _, operator := range []bool{false, true} {
		v := seeded(t, testGenesis(3))
		v.mustApply(t, setVersion{OldestVersion}, admitNode(4))
		v.mustApply(t, leaveAutomatically(v, 4))
		if operator {
			v.mustApply(t, setDeparture{4, raftlog.Nonce{4}, Drains})
		}

		v.mustApply(t, setDeparture{4, raftlog.Nonce{4}, Leaves}, removeMember{4})
		r, _ := newTx(v).removed(4)
		require.Equal(t, !operator, r.tombstone(4).Automatic)
	}
}

func TestGoldenRecordsOfDisposableMembers(t *testing.T) {
	l := Liveness{Dead: true, Departure: Drains, Impairment: DiskFailing, Disposable: true, Automatic: true}
	members := []Member{{Node: 3, Liveness: l}}
	golden(t, "disposable.v1", fmt.Sprintf("liveness %x\nremoval %x\ndigest %x\n",
		appendLiveness(nil, l), removal{raftlog.Nonce{3}, "node-3", true}.encode(), digestMembers(members)))

	withFlags := (&mirrorUpdate{summary: summary{members: members}}).encode()
	members[0].Liveness.Disposable = false
	members[0].Liveness.Automatic = false
	require.Equal(t, (&mirrorUpdate{summary: summary{members: members}}).encode(), withFlags, "released clients can read it")
}
