package testcluster

import (
	"slices"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/raftlog"
)

// An Outage is a way in which one raft group loses its quorum while all others keep theirs.
type Outage int

const (
	// NoMessages loses all of the group's messages.
	NoMessages Outage = iota
	// NoCommits loses only the acknowledgements of entries. A leader serves reads, and may resign after
	// 10 s. Each write has an unknown outcome: it commits once the outage ends.
	NoCommits
)

// TakeQuorum begins an outage of a group, which lasts until end is called. It outlives restarts.
// Both may be called by any goroutine.
func (c *Cluster) TakeQuorum(group raftlog.GroupID, o Outage) (end func()) {
	c.outages.Store(group, o)
	return func() { c.outages.Delete(group) }
}

// Group returns the raft group of a partition, as member i knows it.
func (c *Cluster) Group(i int, topic string, partition uint32) raftlog.GroupID {
	c.T.Helper()
	t, err := c.Node(i).DescribeTopic(c.T.Context(), topic)
	require.NoError(c.T, err)
	return t.Partitions[partition].Group
}

// lose removes the messages that a group's outage loses.
func (c *Cluster) lose(group raftlog.GroupID, e *raftlog.Effects) {
	if o, ok := c.outages.Load(group); ok {
		e.Send = slices.DeleteFunc(e.Send, func(m *pb.Message) bool { return o == NoMessages || m.GetType() == pb.MsgAppResp })
	}
}
