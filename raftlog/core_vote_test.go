package raftlog

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/storage"
)

// plainNode is a RawNode with asynchronous writes, used as raft documents: Ready.Messages are
// sent at once, and responses after the write.
type plainNode struct {
	t       *testing.T
	node    *raft.RawNode
	disk    *raft.MemoryStorage
	applied []string
	stalled bool
	out     []*pb.Message
}

func newPlainNode(t *testing.T, id uint64, disk *raft.MemoryStorage) *plainNode {
	if disk == nil {
		disk = raft.NewMemoryStorage()
		require.NoError(t, disk.ApplySnapshot(&pb.Snapshot{Metadata: &pb.SnapshotMetadata{
			Index: new(uint64(1)), Term: new(uint64(1)), ConfState: &pb.ConfState{Voters: []uint64{1, 2, 3}},
		}}))
		require.NoError(t, disk.SetHardState(&pb.HardState{Term: new(uint64(1)), Vote: new(uint64(0)), Commit: new(uint64(1))}))
	}
	node, err := raft.NewRawNode(&raft.Config{
		ID: id, ElectionTick: 10, HeartbeatTick: 1, Storage: disk, AsyncStorageWrites: true,
		MaxSizePerMsg: 1 << 20, MaxInflightMsgs: 256, Logger: raftLogger{},
	})
	require.NoError(t, err)
	return &plainNode{t: t, node: node, disk: disk}
}

func (n *plainNode) ready() {
	for n.node.HasReady() {
		for _, m := range n.node.Ready().Messages {
			switch m.GetType() {
			case pb.MsgStorageAppend:
				if n.stalled {
					continue
				}
				if m.GetTerm() != 0 {
					require.NoError(n.t, n.disk.SetHardState(&pb.HardState{Term: m.Term, Vote: m.Vote, Commit: m.Commit}))
				}
				require.NoError(n.t, n.disk.Append(m.GetEntries()))
				n.answer(m.GetResponses())
			case pb.MsgStorageApply:
				for _, e := range m.GetEntries() {
					n.applied = append(n.applied, string(e.GetData()))
				}
				n.answer(m.GetResponses())
			default:
				n.out = append(n.out, m)
			}
		}
	}
}

func (n *plainNode) answer(ms []*pb.Message) {
	for _, m := range ms {
		if m.GetTo() == n.node.BasicStatus().ID {
			require.NoError(n.t, n.node.Step(m))
		} else {
			n.out = append(n.out, m)
		}
	}
}

// exchange delivers messages until none are left, dropping those for which lost is true.
func exchange(nodes map[uint64]*plainNode, lost func(*pb.Message) bool) {
	for again := true; again; {
		again = false
		for id := uint64(1); id <= 3; id++ {
			n := nodes[id]
			n.ready()
			out := n.out
			n.out = nil
			for _, m := range out {
				if !lost(m) {
					again = true
					_ = nodes[m.GetTo()].node.Step(m)
				}
			}
		}
	}
}

// TestRaftAloneLeadsATermTwice shows why Core delays vote requests. Raft sends MsgVote at once,
// so a candidate can win before its own vote is durable, crash, and win the same term again
// with different entries. Node 2 ends up with an entry that the leader never had. If this test
// fails after a raft upgrade, raft has fixed the problem.
func TestRaftAloneLeadsATermTwice(t *testing.T) {
	nodes := map[uint64]*plainNode{}
	for id := uint64(1); id <= 3; id++ {
		nodes[id] = newPlainNode(t, id, nil)
	}
	one := nodes[1]
	one.stalled = true
	require.NoError(t, one.node.Campaign())
	exchange(nodes, func(m *pb.Message) bool { return m.GetType() == pb.MsgApp })
	require.Equal(t, raft.StateLeader, one.node.BasicStatus().RaftState)
	require.NoError(t, one.node.Propose([]byte("A")))
	// The first append to node 2 was lost; its heartbeat response triggers a resend.
	one.node.Tick()
	exchange(nodes, func(m *pb.Message) bool { return m.GetTo() == 3 })
	last, err := nodes[2].disk.LastIndex()
	require.NoError(t, err)
	require.EqualValues(t, 3, last, "node 2 holds A")

	nodes[1] = newPlainNode(t, 1, one.disk) // nothing was written
	one = nodes[1]
	require.EqualValues(t, 1, one.node.BasicStatus().GetTerm())
	require.NoError(t, one.node.Campaign())
	exchange(nodes, func(m *pb.Message) bool { return m.GetTo() == 2 })
	require.Equal(t, raft.StateLeader, one.node.BasicStatus().RaftState, "node 3 grants the same vote again")
	require.EqualValues(t, 2, one.node.BasicStatus().GetTerm(), "the same term")
	require.NoError(t, one.node.Propose([]byte("B")))
	for range 5 {
		one.node.Tick()
		exchange(nodes, func(*pb.Message) bool { return false })
	}
	require.Equal(t, []string{"", "B"}, nodes[1].applied)
	require.Equal(t, []string{"", "A"}, nodes[2].applied, "applied what was never committed")
	require.Equal(t, []string{"", "B"}, nodes[3].applied)
}

// Property: R3, R1
func TestVoteRequestsWaitForTheVote(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	one := b.cores[1]
	one.stalled = true
	var asked []*pb.Message
	b.drop = func(m *pb.Message) bool {
		if m.GetType() == pb.MsgVote {
			asked = append(asked, m)
		}
		return false
	}
	for i := 0; i < 20 && one.core.Status().Role != RoleCandidate; i++ {
		one.core.Tick()
		b.settle()
	}
	require.Equal(t, RoleCandidate, one.core.Status().Role, "the others said that it could win")
	require.Empty(t, asked, "its own vote is not durable")
	frame := one.frames[len(one.frames)-1]
	require.Equal(t, storage.HardState{Term: 2, Vote: 1, Commit: 1}, frame.Hard)
	require.Equal(t, Term(1), one.core.State().Hard.Term, "a crash would forget the vote, and nobody was asked for theirs")

	one.core.Appended(one.held)
	one.stalled = false
	b.settle()
	require.Len(t, asked, 2)
	require.Equal(t, RoleLeaderActive, one.core.Status().Role)
	require.Equal(t, Term(2), one.core.State().Hard.Term)
}
