package raftlog

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/raft/v3/raftpb"
)

func TestRouteRead(t *testing.T) {
	type ids = []ReplicaID
	for name, tc := range map[string]struct {
		conf ConfState
		want readRoute
	}{
		"two voters":             {ConfState{Voters: ids{1, 2}}, routeRespond},
		"three voters":           {ConfState{Voters: ids{1, 2, 3}}, routeRespond},
		"learners do not count":  {ConfState{Voters: ids{1, 2, 3}, Learners: ids{4, 5}}, routeRespond},
		"four voters":            {ConfState{Voters: ids{1, 2, 3, 4}}, routeHeartbeats},
		"five voters":            {ConfState{Voters: ids{1, 2, 3, 4, 5}}, routeHeartbeats},
		"a learner reads":        {ConfState{Voters: ids{1, 3, 4}, Learners: ids{2}}, routeHeartbeats},
		"the leader has no vote": {ConfState{Voters: ids{2, 3, 4}, Learners: ids{1}}, routeHeartbeats},
		"joint":                  {ConfState{Voters: ids{1, 2, 3}, VotersOutgoing: ids{1, 3, 4}}, routeHeartbeats},
		"joint, in both halves":  {ConfState{Voters: ids{1, 2, 3}, VotersOutgoing: ids{1, 2, 4}}, routeHeartbeats},
	} {
		require.Equal(t, tc.want, routeRead(tc.conf, 1, 2, true), name)
		require.Equal(t, routePostpone, routeRead(tc.conf, 1, 2, false), name)
	}
}

// record notes the type of each message from now on, and loses those for which lose is true.
func (b *coreCluster) record(lose func(anyMessage) bool) *[]pb.MessageType {
	var sent []pb.MessageType
	b.drop = func(m anyMessage) bool {
		sent = append(sent, m.GetType())
		return lose != nil && lose(m)
	}
	return &sent
}

func TestFollowerOfThreeReadsInOneRoundTrip(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	b.elect(1)
	follower := b.cores[2]
	follower.core.Read(1)
	b.settle()

	sent := b.record(nil)
	follower.core.Read(2)
	b.settle()
	require.Equal(t, ReadEvent{ID: 2, Index: 2}, follower.reads[2])
	require.Equal(t, []pb.MessageType{pb.MsgReadIndex, pb.MsgReadIndexResp}, *sent)
}

func TestFollowerOfFiveWaitsForHeartbeats(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3, 4, 5)
	b.elect(1)
	follower := b.cores[2]

	b.drop = func(m anyMessage) bool { return m.GetTo() > 2 }
	follower.core.Read(1)
	b.settle()
	require.Empty(t, follower.reads)

	b.drop = func(m anyMessage) bool { return m.GetTo() > 3 }
	b.tick(1, 2)
	require.Equal(t, ReadEvent{ID: 1, Index: 2}, follower.reads[1])
}

// The append that announces a commit may be delayed, or queued behind large entries. A read does
// not wait for it.
func TestReadBringsTheCommitIndex(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)
	current := b.cores[2]
	lagging := b.cores[3]

	b.drop = func(m anyMessage) bool { return m.GetType() == pb.MsgApp && (m.GetTo() == 3 || m.GetCommit() > 2) }
	leader.core.Propose(1, []byte("a"))
	b.settle()
	require.Equal(t, Index(2), current.core.Status().Commit)

	current.core.Read(1)
	lagging.core.Read(1)
	b.settle()
	require.Equal(t, ReadEvent{ID: 1, Index: 3}, current.reads[1])
	require.Equal(t, Index(3), current.core.Status().Applied)

	require.Equal(t, ReadEvent{ID: 1, Index: 3}, lagging.reads[1])
	require.NoError(t, lagging.core.Failed())
	require.Equal(t, Index(2), lagging.core.Status().Commit)

	// Once appends arrive again, a read gets the lost entry resent, without waiting for a tick.
	b.drop = nil
	lagging.core.Read(2)
	b.settle()
	require.Equal(t, Index(3), lagging.core.Status().Applied)
}

// The leader's rule rests on this behavior of raft: a follower that has voted in a later term
// ignores the response, even to a request that it sent in the leader's term.
//
// Property: R25
func TestFollowerIgnoresResponseOfDeposedLeader(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	deposed := b.elect(1)
	follower := b.cores[2]

	// Replica 1 notices nothing of the election and of the write that follows it.
	b.drop = func(m anyMessage) bool { return m.GetTo() == 1 }
	b.expireLease(2)
	b.elect(3).core.Propose(1, []byte("a"))
	b.settle()
	require.Equal(t, RoleLeaderActive, deposed.core.Status().Role)

	// The request is misdirected, which gives the deposed leader its best chance.
	sent := b.record(func(m anyMessage) bool {
		if m.GetType() == pb.MsgReadIndex {
			deposed.core.Step(&pb.Message{Type: m.Type, From: m.From, To: new(uint64(1)), Entries: m.Entries})
		}
		return m.GetType() != pb.MsgReadIndexResp
	})
	follower.core.Read(1)
	b.settle()
	require.Contains(t, *sent, pb.MsgReadIndexResp)
	require.Empty(t, follower.reads)

	b.drop = nil
	b.tick(2, readRetryTicks)
	require.Equal(t, ReadEvent{ID: 1, Index: 4}, follower.reads[1])
}

// Until the next Effects, the Core's own fields do not show that raft has stepped down.
func TestLeaderDeposedInTheSameTurnConfirmsNoRead(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)
	follower := b.cores[2]

	sent := b.record(nil)
	follower.core.Read(1)
	leader.core.Step(&pb.Message{Type: pb.MsgAppResp.Enum(), From: new(uint64(3)), To: new(uint64(1)), Term: new(uint64(3))})
	b.run(follower)
	b.settle()
	require.Equal(t, []pb.MessageType{pb.MsgReadIndex}, *sent)
}

// A leader that has stopped sending, so that the others elect, must not restart their timers.
func TestMutedLeaderConfirmsNoRead(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)

	b.drop = func(m anyMessage) bool { return m.GetType() == pb.MsgTimeoutNow }
	leader.core.SetDisk(DiskStalled)
	for i := 0; i < 40 && !leader.core.resignation.muted; i++ {
		b.tick(1, 1)
	}
	require.True(t, leader.core.resignation.muted)

	sent := b.record(nil)
	b.cores[2].core.Read(1)
	b.settle()
	require.Equal(t, []pb.MessageType{pb.MsgReadIndex}, *sent)
}
