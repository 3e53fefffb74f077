package raftlog

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/raft/v3/raftpb"
)

// A leadership transfer needs no local write, even if the leader's last entry is not durable.
//
// Property: S7
func TestAStalledLeaderHandsOver(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)
	leader.stalled = true
	leader.core.Propose(1, []byte("committed by the others"))
	b.settle()
	require.Equal(t, leader.core.Status().Last, leader.core.Status().Commit)
	leader.core.SetDisk(DiskStalled)
	b.settle()
	require.Equal(t, RoleFollower, leader.core.Status().Role)
	next := b.cores[leader.core.Status().Leader]
	require.Equal(t, RoleLeaderActive, next.core.Status().Role)

	// The entry cannot be applied here, so its outcome is unknown.
	require.ErrorIs(t, leader.props[1].Err, ErrDiskStalled)
	require.ErrorIs(t, leader.props[1].Err, ErrOutcomeUnknown)
	require.Empty(t, leader.owned)

	leader.stalled = false
	leader.core.Appended(leader.held)
	leader.core.SetDisk(DiskGood)
	b.tick(leader.core.Status().Leader, 3)
	require.Equal(t, next.applied, leader.applied, "it goes on by itself")
	require.NoError(t, next.core.Transfer(1))
	b.settle()
	require.Equal(t, RoleLeaderActive, leader.core.Status().Role)
}

// If the transfer target is dead or unhealthy, the leader stops sending so that the others hold
// an election.
//
// Property: S7
func TestStalledLeaderStopsSending(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)
	leader.stalled = true
	handed := map[ReplicaID]int{}
	b.drop = func(m anyMessage) bool {
		if m.GetType() == pb.MsgTimeoutNow {
			handed[ReplicaID(m.GetTo())]++
		}
		return m.GetType() == pb.MsgTimeoutNow
	}
	leader.core.Propose(1, []byte("x"))
	b.settle()
	leader.core.SetDisk(DiskStalled)
	leader.core.Propose(2, []byte("y"))
	b.settle()
	require.ErrorIs(t, leader.props[2].Err, ErrDiskStalled)
	require.ErrorIs(t, leader.props[2].Err, ErrRetry)
	led := func() bool {
		return b.cores[2].core.Status().Role.IsLeader() || b.cores[3].core.Status().Role.IsLeader()
	}
	ticks := 0
	for ; !led() && ticks < 100; ticks++ {
		for _, id := range []ReplicaID{1, 2, 3} {
			b.tick(id, 1)
		}
	}
	require.LessOrEqual(t, ticks, 3*10, "a failed hand-over, and an election")
	require.Len(t, handed, 1)
	require.Equal(t, RoleFollower, leader.core.Status().Role)
	require.ErrorIs(t, leader.props[1].Err, ErrOutcomeUnknown)
}

// If all disks stall, the leader steps down and no election succeeds. The group recovers with
// the disks.
//
// Property: S7
func TestAllDisksStall(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	b.elect(1)
	ids := []ReplicaID{1, 2, 3}
	all := func(stalled bool, s DiskState) {
		for _, id := range ids {
			b.cores[id].stalled = stalled
			b.cores[id].core.SetDisk(s)
		}
	}
	all(true, DiskStalled)
	b.cores[1].core.Propose(1, []byte("x"))
	terms := b.cores[1].core.Status().Term
	for range 60 {
		for _, id := range ids {
			b.tick(id, 1)
		}
	}
	for _, id := range ids {
		require.False(t, b.cores[id].core.Status().Role.IsLeader())
		require.Equal(t, terms, b.cores[id].core.Status().Term, "nobody campaigned")
	}
	all(false, DiskGood)
	for _, id := range ids {
		b.cores[id].core.Appended(b.cores[id].held)
	}
	b.settle()
	b.elect(2)
}

// A sole voter remains leader and waits for its disk.
func TestAStalledSingleVoterStays(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1)
	leader := b.elect(1)
	leader.stalled = true
	leader.core.Propose(1, []byte("x"))
	b.settle()
	leader.core.SetDisk(DiskStalled)
	leader.core.Propose(2, []byte("y"))
	b.tick(1, 50)
	require.ErrorIs(t, leader.props[2].Err, ErrDiskStalled)
	require.Equal(t, ProposalPlaced, leader.props[1].State)
	leader.stalled = false
	leader.core.Appended(leader.held)
	leader.core.SetDisk(DiskGood)
	b.settle()
	require.Equal(t, RoleLeaderActive, leader.core.Status().Role)
	require.Equal(t, []ProposalID{1}, leader.owned)
}

// A stalled replica neither campaigns nor accepts a transfer, even if it is the most
// up-to-date. Its term does not change, so it causes no disruption when it recovers.
//
// Property: S7
func TestAStalledReplicaDoesNotCampaign(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)
	b.drop = func(m anyMessage) bool { return m.GetTo() == 3 || m.GetFrom() == 3 }
	leader.core.Propose(1, []byte("replica 3 is behind"))
	b.settle()
	b.drop = nil
	faulty := b.cores[2]
	faulty.stalled = true
	faulty.core.SetDisk(DiskStalled)
	require.NoError(t, leader.core.Transfer(2))
	b.settle()
	require.Equal(t, RoleFollower, faulty.core.Status().Role)
	require.Equal(t, Term(2), faulty.core.Status().Term)
	b.drop = func(m anyMessage) bool { return m.GetFrom() == 1 } // the leader is gone
	for range 60 {
		b.tick(2, 1)
		b.tick(3, 1)
	}
	require.Equal(t, Term(2), faulty.core.Status().Term)
	require.Equal(t, RoleFollower, faulty.core.Status().Role)

	// It was about to campaign when the disk stalled.
	faulty.core.SetDisk(DiskGood)
	faulty.stalled = true
	b.drop = func(m anyMessage) bool { return m.GetFrom() == 1 || m.GetType() == pb.MsgPreVoteResp }
	for i := 0; i < 60 && faulty.core.Status().Role != RoleProspective; i++ {
		b.tick(2, 1)
	}
	require.Equal(t, RoleProspective, faulty.core.Status().Role)
	faulty.core.SetDisk(DiskStalled)
	would := message(pb.MsgPreVoteResp, 3, 2, 3)
	faulty.core.Step(would)
	b.settle()
	require.Equal(t, RoleProspective, faulty.core.Status().Role)
	faulty.core.SetDisk(DiskGood)
	faulty.core.Step(would)
	b.settle()
	require.Equal(t, RoleCandidate, faulty.core.Status().Role)
}

// A leader with a full disk transfers leadership to a voter with free space, and remains leader
// if there is none.
//
// Property: S6
func TestLeaderWithFullDiskTransfers(t *testing.T) {
	for _, unhealthy := range []DiskState{DiskFull, DiskDamaged} {
		testUnhealthyLeaderTransfers(t, unhealthy)
	}
}

func testUnhealthyLeaderTransfers(t *testing.T, unhealthy DiskState) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)
	leader.core.SetDisk(unhealthy)
	b.settle()
	require.Equal(t, RoleFollower, leader.core.Status().Role)
	leader.core.SetDisk(DiskGood)
	require.NoError(t, b.cores[leader.core.Status().Leader].core.Transfer(1))
	b.settle()
	require.Equal(t, RoleLeaderActive, leader.core.Status().Role)
	term := leader.core.Status().Term
	asked := 0
	b.drop = func(m anyMessage) bool {
		if m.GetType() == pb.MsgTimeoutNow {
			asked++
		}
		return false
	}
	for _, id := range []ReplicaID{1, 2, 3} {
		b.cores[id].core.SetDisk(unhealthy)
	}
	b.settle()
	for range 100 {
		b.tick(1, 1)
	}
	require.Equal(t, 2, asked, "each other voter once")
	require.Equal(t, RoleLeaderActive, leader.core.Status().Role)
	require.Equal(t, term, leader.core.Status().Term)
	leader.core.Propose(1, []byte("what keeps the group alive"))
	b.settle()
	require.Contains(t, leader.owned, ProposalID(1))
	b.cores[3].core.SetDisk(DiskGood)
	for range 250 {
		b.tick(1, 1)
	}
	require.Equal(t, RoleLeaderActive, b.cores[3].core.Status().Role, "it is asked again")
}

func TestADamagedReplicaThatWinsHandsOverAtOnce(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.cores[1].core
	leader.SetDisk(DiskDamaged)
	b.drop = func(m anyMessage) bool { return m.GetType() == pb.MsgApp || m.GetType() == pb.MsgHeartbeat }
	for i := 0; i < 40 && !leader.Status().Role.IsLeader(); i++ {
		b.tick(1, 1)
	}
	b.tick(1, 1) // before any follower has responded
	require.True(t, leader.Status().Role.IsLeader())

	b.drop = nil
	b.tick(1, 4)
	require.False(t, leader.Status().Role.IsLeader())
}
