// Package rig runs topic managers for the tests of package topic and of the packages below it.
//
// Its nodes have neither membership nor a transport. Unlike with testcluster, a test therefore
// sets the cluster version and the members' states itself, and can see, drop or change every call
// and stream.
package rig

import (
	"cmp"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Cluster runs nodes with real raft, journals, databases and managers in virtual time, on
// simulated disks and a network with 1 ms latency.
type Cluster struct {
	T       *testing.T
	genesis metastore.Genesis
	Config  func(*topic.Config)
	Segment int64 // size of segments; 0: 256 KiB

	mu    sync.Mutex
	rng   *rand.Rand
	nodes map[raftlog.NodeID]*Node // running
	Disks map[raftlog.NodeID]*simfs.FS
	cut   map[raftlog.NodeID]bool
	loss  float64
	muted [2]raftlog.NodeID // raft frames from the first to the second are dropped
	// incoming, if set, sees every incoming request, and rejects it by returning an error.
	incoming func(from, to raftlog.NodeID, method string) error
	// flow, if set, sees and may modify incoming stream data. An error breaks the stream.
	flow func(to, from raftlog.NodeID, b []byte) error
	// wrapStream, if set, wraps the writer of a stream's response.
	wrapStream func(from, to raftlog.NodeID, w io.Writer) io.Writer
	streams    []stream
}

// A Node is a member of a Cluster, from one start to its stop.
type Node struct {
	Cluster *Cluster
	ID      raftlog.NodeID
	Store   *storage.Store
	Host    *raftlog.Host
	Meta    *metastore.Store
	Topics  *topic.Manager
}

// New returns a cluster of n nodes that are not started. Their IDs begin at 1.
func New(t *testing.T, n int, seed uint64) *Cluster {
	c := &Cluster{
		T:     t,
		nodes: map[raftlog.NodeID]*Node{},
		Disks: map[raftlog.NodeID]*simfs.FS{},
		cut:   map[raftlog.NodeID]bool{},
		rng:   rand.New(rand.NewPCG(seed, 7)),
	}

	c.genesis.ClusterID = raftlog.ClusterID{1}
	for i := 1; i <= n; i++ {
		id := raftlog.NodeID(i)
		c.genesis.Members = append(c.genesis.Members, metastore.Member{
			Node:    id,
			Replica: raftlog.ReplicaID(i),
			Name:    fmt.Sprint("node-", i),
			Nonce:   raftlog.Nonce{byte(i)},
			Addr:    fmt.Sprint("node-", i, ":1"),
		})
		c.Disks[id] = simfs.New(seed*100 + uint64(i))
	}

	t.Cleanup(func() {
		for id := range c.Disks {
			c.Crash(id, simfs.Kill)
		}
	})
	return c
}

// Start starts n nodes.
func Start(t *testing.T, n int, seed uint64) *Cluster {
	c := New(t, n, seed)
	c.StartAll()
	return c
}

// StartAll starts the nodes that do not run.
func (c *Cluster) StartAll() {
	for id := raftlog.NodeID(1); int(id) <= len(c.Disks); id++ {
		if c.Node(id) == nil {
			c.Start(id)
		}
	}
}

// Start starts a node from its disk.
func (c *Cluster) Start(id raftlog.NodeID) *Node {
	c.T.Helper()
	fs := c.Disks[id]
	store, err := storage.Open(storage.Config{
		FS:              fs,
		Dir:             "data",
		Name:            fmt.Sprint("node-", id),
		Cluster:         "test",
		JournalFileSize: 256 << 10,
		SegmentSize:     cmp.Or(c.Segment, 256<<10),
	})
	require.NoError(c.T, err)

	if self := store.Identity(); self.Node == 0 { // proofs name a cluster
		self.ClusterID = c.genesis.ClusterID
		self.Node = id
		require.NoError(c.T, store.SetIdentity(self))
	}

	n := &Node{Cluster: c, ID: id, Store: store}
	n.Host, err = raftlog.Open(raftlog.Config{Node: id, Store: store, Sender: n})
	require.NoError(c.T, err)

	require.NoError(c.T, fs.MkdirAll("data/meta", 0o755))
	n.Meta, err = metastore.Open(c.T.Context(), metastore.Config{
		Host:    n.Host,
		FS:      fs,
		Dir:     "data/meta/db",
		Node:    id,
		Replica: raftlog.ReplicaID(id),
		Genesis: c.genesis,
		Caller:  n,
	})
	require.NoError(c.T, err)

	cfg := topic.Config{
		Meta:     n.Meta,
		Host:     n.Host,
		Store:    store,
		Node:     id,
		Caller:   n,
		Streamer: n,
	}
	if c.Config != nil {
		c.Config(&cfg)
	}
	n.Topics, err = topic.Open(cfg)
	require.NoError(c.T, err)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes[id] = n
	return n
}

// Node returns a running node, or nil.
func (c *Cluster) Node(id raftlog.NodeID) *Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[id]
}

// Running returns the nodes that run.
func (c *Cluster) Running() (all []*Node) {
	for id := raftlog.NodeID(1); int(id) <= len(c.Disks); id++ {
		if n := c.Node(id); n != nil {
			all = append(all, n)
		}
	}
	return all
}

// Crash kills a node. survival decides which unsynced data remains.
func (c *Cluster) Crash(id raftlog.NodeID, survival simfs.Survival) {
	c.CrashAll(survival, id)
}

// CrashAll stops nodes at the same instant.
func (c *Cluster) CrashAll(survival simfs.Survival, ids ...raftlog.NodeID) {
	var gone []*Node
	c.mu.Lock()
	for _, id := range ids {
		if n := c.nodes[id]; n != nil {
			gone = append(gone, n)
			delete(c.nodes, id)
		}
	}

	// The images are taken first, so that they lack whatever the nodes write while they close.
	images := map[raftlog.NodeID]*simfs.FS{}
	for _, n := range gone {
		images[n.ID] = c.Disks[n.ID].Image(survival)
	}
	c.mu.Unlock()

	c.breakStreams(ids)
	for _, n := range gone {
		n.Host.Abort()
		require.NoError(c.T, n.Topics.Close())
		require.NoError(c.T, n.Meta.Close())
		require.NoError(c.T, n.Store.Close())
		c.Disks[n.ID] = images[n.ID]
	}
}

// Group returns the raft group of the node's replica of a partition, or nil if none is open.
func (n *Node) Group(i storage.Incarnation, partition uint32) *raftlog.Group {
	type inspector interface {
		Group(topic storage.Incarnation, partition uint32) *raftlog.Group
	}
	return n.Topics.Internals().Broker.(inspector).Group(i, partition)
}

// Pass lets virtual time pass.
func Pass(d time.Duration) { virtual.Sleep(d) }

// Create creates a topic from any node that can.
func (c *Cluster) Create(name string, partitions uint32) metastore.Topic {
	c.T.Helper()
	t, err := c.Running()[0].Topics.CreateTopic(c.T.Context(), name, metastore.TopicConfig{Partitions: partitions})
	require.NoError(c.T, err)
	Pass(500 * time.Millisecond) // CreateTopic waits only for a majority, and other nodes may still be starting
	return t
}

// Leader waits for a leader of a partition and returns its node.
func (c *Cluster) Leader(name string, partition uint32) *Node {
	c.T.Helper()
	for range 400 {
		for _, n := range c.Running() {
			for _, s := range n.Topics.Status() {
				if s.Topic == name && s.Partition == partition && s.Role == raftlog.RoleLeaderActive {
					return n
				}
			}
		}
		Pass(25 * time.Millisecond)
	}
	require.FailNow(c.T, "no leader", "%s/%d", name, partition)
	return nil
}

// Settle waits until a condition holds.
func Settle(t *testing.T, what string, holds func() bool) {
	t.Helper()
	require.True(t, virtual.Until(30*time.Second, 50*time.Millisecond, holds), "never: %s", what)
}

// LateClock is ahead of the others.
type LateClock struct {
	clock.Clock
	By atomic.Int64
}

func (c *LateClock) Now() time.Time { return c.Clock.Now().Add(time.Duration(c.By.Load())) }
