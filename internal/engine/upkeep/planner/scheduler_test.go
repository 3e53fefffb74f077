package planner

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

func TestThePlannerHurriesOnlyWhileItAddsReplicasCheaply(t *testing.T) {
	now := time.Now()
	for name, tc := range map[string]struct {
		memo planMemo
		want time.Duration
	}{
		"no replica was added": {planMemo{}, planAfter},
		"one was just added":   {planMemo{added: now, took: time.Millisecond}, planSoonAfter},
		"it is a large one":    {planMemo{added: now.Add(-planEvery)}, planAfter},
		"plans take a while":   {planMemo{added: now, took: 10 * time.Millisecond}, 80 * time.Millisecond},
		"plans take very long": {planMemo{added: now, took: time.Second}, planAfter},
	} {
		require.Equal(t, tc.want, tc.memo.pause(now), name)
	}
}

func TestWhenASingleNodeAwaitsASecondVoter(t *testing.T) {
	for name, tc := range map[string]struct {
		voters        []raftlog.ReplicaID
		first, joiner metastore.Liveness
		want          bool
	}{
		"a learner":            {voters: []raftlog.ReplicaID{1}, want: true},
		"a second voter":       {voters: []raftlog.ReplicaID{1, 2}},
		"a third member":       {voters: []raftlog.ReplicaID{1, 3}},
		"an observer":          {voters: []raftlog.ReplicaID{1}, joiner: metastore.Liveness{Observer: true}},
		"a dead learner":       {voters: []raftlog.ReplicaID{1}, joiner: metastore.Liveness{Dead: true}},
		"an unreachable one":   {voters: []raftlog.ReplicaID{1}, joiner: metastore.Liveness{Impairment: metastore.NeverReached}},
		"the voter drains":     {voters: []raftlog.ReplicaID{1}, first: metastore.Liveness{Departure: metastore.Drains}},
		"the voter may vanish": {voters: []raftlog.ReplicaID{1}, first: metastore.Liveness{Disposable: true}},
	} {
		members := []metastore.Member{{Replica: 1, Liveness: tc.first}, {Replica: 2, Liveness: tc.joiner}}
		require.Equal(t, tc.want, awaitsSecondVoter(raftlog.ConfState{Voters: tc.voters}, members), name)
	}
}

func TestTheWaitForAVoteStartsAgainWithEachNewMember(t *testing.T) {
	var memo planMemo
	now := time.Now()
	members := []metastore.Member{{Node: 1}, {Node: 2}, {Node: 3}}

	require.Equal(t, voteWait, memo.voteWaitLeft(members[:2], now))
	require.Zero(t, memo.voteWaitLeft(members[:2], now.Add(voteWait)))
	require.Equal(t, voteWait, memo.voteWaitLeft(members, now.Add(voteWait)))
}
