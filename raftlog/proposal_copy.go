package raftlog

import (
	"io"
	"log"
	"sync"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// raftCopiesProposals reports whether raft's log has its own copy of a proposal's data. Callers
// of Group.Propose reuse the data once it is applied, while the entry may still be sent to a
// follower. Raft copies it without promising to, and the host program selects raft's version.
var raftCopiesProposals = sync.OnceValue(func() bool {
	disk := raft.NewMemoryStorage()
	start := &pb.SnapshotMetadata{
		Index:     new(uint64(1)),
		Term:      new(uint64(1)),
		ConfState: &pb.ConfState{Voters: []uint64{1}},
	}
	if disk.ApplySnapshot(&pb.Snapshot{Metadata: start}) != nil {
		return false
	}

	node, err := raft.NewRawNode(&raft.Config{
		ID:              1,
		ElectionTick:    2,
		HeartbeatTick:   1,
		Storage:         disk,
		MaxInflightMsgs: 1,
		Logger:          &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
	})
	if err != nil || node.Campaign() != nil {
		return false
	}
	node.Advance(node.Ready()) // counts its own vote

	data := []byte{1}
	if node.Propose(data) != nil {
		return false
	}

	for _, e := range node.Ready().Entries {
		if got := e.GetData(); len(got) == 1 {
			return &got[0] != &data[0]
		}
	}
	return false
})
