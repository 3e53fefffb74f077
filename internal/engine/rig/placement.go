package rig

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// MakeLeader makes a node the leader of partition 0.
func (c *Cluster) MakeLeader(top metastore.Topic, to raftlog.NodeID) {
	c.T.Helper()
	Settle(c.T, "it leads", func() bool {
		l := c.Leader(top.Name, 0)
		if l.ID == to {
			return true
		}
		id, _ := c.Partition(top.Name, 0).On(to)
		_ = l.Group(top.Incarnation, 0).TransferLeadership(c.T.Context(), id)
		return false
	})
}

// StartForMoves starts a cluster in which only the first three nodes hold replicas.
func StartForMoves(t *testing.T, n int, seed uint64, config func(*topic.Config)) *Cluster {
	c := New(t, n, seed)
	c.Config = func(cfg *topic.Config) {
		cfg.NoBalance = true
		cfg.NoHandBack = true
		if config != nil {
			config(cfg)
		}
	}
	c.StartAll()
	c.WaitCaughtUp()
	return c
}

// WaitCaughtUp waits until the metadata of every running node has caught up.
func (c *Cluster) WaitCaughtUp() {
	c.T.Helper()
	Settle(c.T, "caught up", func() bool {
		return !slices.ContainsFunc(c.Running(), func(n *Node) bool { return !n.Meta.AppliedCaughtUp() })
	})
}

// Partition returns a partition's metadata.
func (c *Cluster) Partition(name string, index uint32) metastore.Partition {
	c.T.Helper()
	n := c.Running()[0]
	require.NoError(c.T, n.Meta.Barrier(c.T.Context()))
	t, err := n.Meta.Topic(name)
	require.NoError(c.T, err)
	return t.Partitions[index]
}

// On returns the nodes of a partition's replicas, in the metadata's order.
func (c *Cluster) On(name string, index uint32) (nodes []raftlog.NodeID) {
	for _, a := range c.Partition(name, index).Replicas {
		nodes = append(nodes, a.Node)
	}
	return nodes
}

// Off returns a node that holds no replica of the partition.
func (c *Cluster) Off(name string, index uint32) raftlog.NodeID {
	on := c.On(name, index)
	for id := raftlog.NodeID(1); int(id) <= len(c.Disks); id++ {
		if !slices.Contains(on, id) {
			return id
		}
	}
	c.T.Fatal("all nodes hold it")
	return 0
}

// Moved waits until the partition has no move in progress.
func (c *Cluster) Moved(name string, index uint32) {
	c.T.Helper()
	Settle(c.T, "moved", func() bool {
		p := c.Partition(name, index)
		return p.Target == nil
	})
}

// AwaitConf waits until all replicas have a configuration of exactly the assigned replicas as
// voters.
func (c *Cluster) AwaitConf(t *testing.T, top metastore.Topic, index uint32) {
	t.Helper()
	Settle(t, "the group is what the metadata say", func() bool {
		var want []raftlog.ReplicaID
		for _, a := range c.Partition(top.Name, index).Replicas {
			want = append(want, a.Replica)
		}
		slices.Sort(want)

		for _, a := range c.Partition(top.Name, index).Replicas {
			n := c.Node(a.Node)
			if n == nil {
				continue
			}
			g := n.Group(top.Incarnation, index)
			if g == nil {
				return false
			}

			conf := g.Status().Conf
			have := slices.Clone(conf.Voters)
			slices.Sort(have)
			if !slices.Equal(want, have) || len(conf.Learners)+len(conf.VotersOutgoing) > 0 {
				return false
			}
		}
		return true
	})
}

// MarkDead marks a node dead in the metadata.
func (c *Cluster) MarkDead(id raftlog.NodeID) {
	c.T.Helper()
	Settle(c.T, "marked dead", func() bool {
		for _, n := range c.Running() {
			m, ok := n.Meta.Member(id)
			if leader, _ := n.Meta.Leader(); leader == n.ID && ok {
				errs, err := n.Meta.MarkDead(c.T.Context(), []metastore.DeadMark{{Node: id, Judged: m.Liveness.Stamp}})
				return err == nil && errs[0] == nil
			}
		}
		return false
	})
}

// Depart starts or cancels a node's drain.
func (c *Cluster) Depart(id raftlog.NodeID, d metastore.Departure) {
	c.T.Helper()
	Settle(c.T, "departure", func() bool {
		n := c.Running()[0]
		m, ok := n.Meta.Member(id)
		return ok && n.Meta.SetDeparture(c.T.Context(), id, m.Nonce, d) == nil
	})
}

// Outside returns a node that holds no replica of a partition.
func (c *Cluster) Outside(p metastore.Partition) *Node {
	for _, n := range c.Running() {
		if _, on := p.On(n.ID); !on {
			return n
		}
	}
	require.FailNow(c.T, "all nodes hold a replica")
	return nil
}

// Follower returns a node that holds a replica that does not lead.
func (c *Cluster) Follower(p metastore.Partition, leader *Node) *Node {
	at := p.Replicas[0].Node
	if at == leader.ID {
		at = p.Replicas[1].Node
	}
	return c.Node(raftlog.NodeID(at))
}

// Transfer makes a node lead orders/0.
func (c *Cluster) Transfer(top metastore.Topic, to raftlog.NodeID) {
	c.T.Helper()
	Settle(c.T, "it leads", func() bool {
		l := c.Leader("orders", 0)
		if l.ID == to {
			return true
		}
		id, _ := c.Partition("orders", 0).On(to)
		_ = l.Group(top.Incarnation, 0).TransferLeadership(c.T.Context(), id)
		return false
	})
}
