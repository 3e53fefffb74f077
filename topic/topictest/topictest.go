// Package topictest runs Stele clusters inside a test.
//
// The nodes are real, but their disks and network are simulated in memory, so a
// test needs no ports or directories:
//
//	c := topictest.Start(t, 3)
//	c.Node(0).CreateTopic(ctx, "orders", stele.TopicConfig{})
//	c.Kill(c.Leader("orders", 0))
//
// A cluster started inside [testing/synctest.Test] runs in virtual time, where
// timeouts and retention cost no waiting.
//
// Compared with production defaults, raft ticks every 20 ms, journal and segment
// files are 1 MiB, and a new or wiped node is admitted after about a second.
package topictest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/invariant"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

const (
	waitLimit    = time.Minute
	pollInterval = 10 * time.Millisecond
	maxFounders  = 5
)

// A Cluster is a set of nodes numbered from 0. Node i is named "node-<i>".
//
// Methods fail the test when they are misused or wait longer than a minute, so
// they must be called from the test's goroutine. Node and Len may be called from
// any goroutine.
type Cluster struct {
	t        testing.TB
	sim      *testcluster.Cluster
	isolated []int // one side of the current partition

	mu    sync.Mutex
	nodes []*stele.Node // the latest process of each node
}

// Start starts n nodes, waits until all are ready, and registers a cleanup that
// stops them.
//
// The configure functions are applied to a node's configuration each time it
// starts. They must not change its name, members, directory, FS or Transport.
func Start(t testing.TB, n int, configure ...func(*stele.Config)) *Cluster {
	t.Helper()
	if n < 1 {
		t.Fatalf("topictest: Start with %d nodes: want at least 1", n)
	}
	founders := min(n, maxFounders)
	c := &Cluster{t: t, nodes: make([]*stele.Node, founders)}
	version := uint64(metastore.NewestVersion)
	c.sim = testcluster.New(testcluster.Options{
		Nodes: founders,
		Name:  func(i int) string { return fmt.Sprint("node-", i) },
		Config: func(cfg *stele.Config) {
			cfg.Tick, cfg.JournalBytes, cfg.SegmentBytes = 20*time.Millisecond, 1<<20, 1<<20
			for _, f := range configure {
				f(cfg)
			}
			if cfg.MaxVersion != 0 {
				version = min(version, cfg.MaxVersion)
			}
		},
	})
	t.Cleanup(func() {
		for _, i := range c.running() {
			c.Node(i).Abort()
		}
	})
	// Node 0 founds the cluster. Started last, it succeeds at its first attempt.
	for i := founders - 1; i >= 0; i-- {
		c.open(i)
	}
	c.WaitReady()
	c.waitVersion(version)
	for c.Len() < n {
		c.Add()
	}
	return c
}

// Len returns the number of nodes, including stopped ones.
func (c *Cluster) Len() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.nodes)
}

// Node returns node i. Calls to a stopped node fail with [stele.ErrClosed]. A
// restart creates a new *stele.Node, which needs new producers and readers.
func (c *Cluster) Node(i int) *stele.Node {
	c.t.Helper()
	c.check(i)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[i]
}

// Kill stops node i as a crash would, and keeps its disk. It does nothing if the
// node is stopped. For a graceful stop, call the node's Close method.
func (c *Cluster) Kill(i int) {
	c.t.Helper()
	c.check(i)
	if node := c.sim.Node(i); node != nil {
		// Stop the node before its disk is copied, so that the copy holds
		// everything it acknowledged.
		node.Abort()
		c.sim.Kill(i)
	}
}

// Restart starts node i from its disk, killing it first if it is running. It
// does not wait for readiness, which may depend on other nodes; see WaitReady.
func (c *Cluster) Restart(i int) {
	c.t.Helper()
	c.Kill(i)
	c.open(i)
}

// Wipe kills node i and erases its disk. After Restart it joins as a new member
// with the same name and copies its data from the others.
func (c *Cluster) Wipe(i int) {
	c.t.Helper()
	c.Kill(i)
	c.sim.Wipe(i)
}

// Add joins a new node to the cluster, waits until it is ready, and returns its
// number. Partitions move to it in the background.
func (c *Cluster) Add() int {
	c.t.Helper()
	i := c.sim.Add()
	c.mu.Lock()
	c.nodes = append(c.nodes, nil)
	c.mu.Unlock()
	c.open(i)
	c.WaitReady(i)
	return i
}

// Partition splits the network between the given nodes and all others. It
// replaces any earlier partition, and lasts across restarts until Heal.
func (c *Cluster) Partition(nodes ...int) {
	c.t.Helper()
	for _, i := range nodes {
		c.check(i)
	}
	c.isolated = slices.Clone(nodes)
	c.applyPartition()
}

// Heal reconnects all nodes.
func (c *Cluster) Heal() { c.Partition() }

// WaitReady waits until the given nodes are ready, or all running nodes if none
// are given.
func (c *Cluster) WaitReady(nodes ...int) {
	c.t.Helper()
	if len(nodes) == 0 {
		nodes = c.running()
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
	defer cancel()
	for _, i := range nodes {
		if err := c.Node(i).WaitReady(ctx); err != nil {
			c.t.Fatalf("topictest: node %d: %v", i, err)
		}
	}
}

// waitVersion waits until the cluster version has risen. That needs every node,
// so a Kill right after Start would otherwise disable the newer features.
func (c *Cluster) waitVersion(want uint64) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
	defer cancel()
	for ; ctx.Err() == nil; time.Sleep(pollInterval) {
		if info, err := c.Node(0).DescribeCluster(ctx); err == nil && info.Version >= want {
			return
		}
	}
	c.t.Fatalf("topictest: the cluster did not reach version %d within %v", want, waitLimit)
}

func (c *Cluster) open(i int) {
	c.t.Helper()
	c.applyPartition()
	ctx := invariant.With(context.Background(), &invariant.Watch{FastMembership: true})
	if err := c.sim.OpenContext(ctx, i, c.sim.Config(i)); err != nil {
		c.t.Fatalf("topictest: start node %d: %v", i, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes[i] = c.sim.Node(i)
}

func (c *Cluster) applyPartition() {
	for i := range c.Len() {
		for j := range c.Len() {
			if from, to := c.sim.Member(i).Addr, c.sim.Member(j).Addr; c.connected(i, j) {
				c.sim.Net.Heal(from, to)
			} else {
				c.sim.Net.Cut(from, to)
			}
		}
	}
}

func (c *Cluster) connected(i, j int) bool {
	return slices.Contains(c.isolated, i) == slices.Contains(c.isolated, j)
}

// running returns the nodes that were neither killed nor closed.
func (c *Cluster) running() (nodes []int) {
	for i := range c.Len() {
		if n := c.sim.Node(i); n != nil && n.Readiness().Code != stele.Closed {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

func (c *Cluster) check(i int) {
	c.t.Helper()
	if n := c.Len(); i < 0 || i >= n {
		c.t.Fatalf("topictest: node %d: want 0 to %d", i, n-1)
	}
}
