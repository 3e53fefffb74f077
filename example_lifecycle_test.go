package stele_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/transport"
)

// Start a cluster of three nodes, and add a fourth. A node with an empty directory can join through
// any member.
func ExampleOpen_join() {
	ctx := context.Background()
	cluster := startCluster(ctx, "a", "b", "c")
	defer cluster.stop()

	node, err := stele.Open(ctx, stele.Config{
		Cluster:    "shop",
		Name:       "d",
		Dir:        filepath.Join(cluster.dir, "d"),
		Transport:  cluster.network.Transport("d"), // for TCP, set Advertise instead
		Join:       []string{"a", "b"},
		LogHandler: slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}),
	})
	check(err)
	defer func() {
		grace, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := node.Shutdown(grace); err != nil {
			slog.Error("shutdown", "error", err)
		}
	}()

	check(node.WaitReady(ctx))
	fmt.Println(len(node.Members()), "members") // 4 members
}

// A new member starts as a learner, which has no vote, and is promoted to voter automatically.
// This program takes about 15 seconds, because a new cluster promotes no learner for 12 seconds.
func ExampleNode_WaitInSync_promotion() {
	ctx := context.Background()
	cluster := startCluster(ctx, "a", "b", "c")
	defer cluster.stop()

	node := cluster.open(ctx, stele.Config{Name: "d", Join: []string{"a"}})
	check(node.WaitInSync(ctx))

	for _, member := range node.Members() {
		if member.Name == "d" {
			fmt.Println("d is a", member.Seat) // d is a voter
		}
	}
}

// After a restart, a node's copy of the metadata may be out of date. Wait until the node has caught
// up before you act on Topics or Members.
func ExampleNode_AppliedCaughtUp() {
	ctx := context.Background()
	cluster := startCluster(ctx, "a", "b", "c")
	defer cluster.stop()

	check(cluster.nodes["c"].Close(ctx))
	_, err := cluster.nodes["a"].EnsureTopic(ctx, "orders", stele.TopicConfig{Replicas: 2, Retention: stele.Retention{Bytes: 1 << 30}})
	check(err)

	node := cluster.open(ctx, stele.Config{Name: "c", InitialMembers: cluster.initial})
	if !node.AppliedCaughtUp() {
		check(node.WaitReady(ctx))
	}
	fmt.Println(node.AppliedCaughtUp(), node.Topics()[0].Name) // true orders
}

// Remove a member from the cluster. The member's replicas move to other nodes first. Any node can
// make the call.
func ExampleNode_Decommission() {
	ctx := context.Background()
	cluster := startCluster(ctx, "a", "b", "c", "d")
	defer cluster.stop()
	node := cluster.nodes["a"]

	leaving, err := node.Decommission(ctx, "d", stele.DecommissionOptions{})
	check(err) // a *stele.BlockedError if it could not finish
	check(leaving.Wait(ctx))

	fmt.Println(len(node.Members()), "members") // 3 members
}

// With QuarantineGrace, a deleted topic's records can still be read on the nodes that had them.
func ExampleNode_Quarantine() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)

	quarantined := make(chan stele.Quarantined, 1)
	node, err := stele.Open(ctx, stele.Config{
		Dir:             dir,
		QuarantineGrace: time.Hour,
		Events:          stele.Events{Quarantined: func(q stele.Quarantined) { quarantined <- q }},
	})
	check(err)
	defer node.Close(ctx)

	_, err = node.EnsureTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	check(err)

	producer, err := node.NewProducer(stele.ProducerConfig{})
	check(err)
	_, err = producer.Produce(ctx, "orders", stele.Record{Value: []byte("order 1")})
	check(err)

	check(node.DeleteTopic(ctx, "orders"))
	<-quarantined

	entries, err := node.Quarantine(ctx)
	check(err)
	reader, err := node.ReadQuarantined(ctx, stele.QuarantineSource{Dir: entries[0].Dir})
	check(err)
	defer reader.Close()
	for record, err := range reader.Records(ctx) {
		check(err)
		fmt.Printf("%s\n", record.Value) // order 1
	}
}

// A program stops without dropping a record, although a signal has canceled its context.
func ExampleNode_Shutdown() {
	ctx, signal := context.WithCancel(context.Background()) // stands in for signal.NotifyContext
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	_, err = node.EnsureTopic(ctx, "clicks", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	check(err)
	producer, err := node.NewProducer(stele.ProducerConfig{})
	check(err)

	var written atomic.Int32
	for range 1000 {
		producer.ProduceAsync(ctx, "clicks", stele.Record{Value: []byte("home")}, func(_ stele.Position, err error) {
			check(err)
			written.Add(1)
		})
	}

	signal()
	check(shutDown(ctx, producer, node))
	fmt.Println(written.Load(), "written")
	// Output: 1000 written
}

// shutDown limits both calls, which could otherwise wait for as long as other nodes are down.
func shutDown(ctx context.Context, producer *stele.Producer, node *stele.Node) error {
	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	return errors.Join(producer.Close(grace), node.Shutdown(grace))
}

// These examples wait for the cluster's timers, so they run here, in virtual time.
func TestLifecycleExamples(t *testing.T) {
	for want, example := range map[string]func(){
		"4 members":    ExampleOpen_join,
		"d is a voter": ExampleNode_WaitInSync_promotion,
		"true orders":  ExampleNode_AppliedCaughtUp,
		"3 members":    ExampleNode_Decommission,
		"order 1":      ExampleNode_Quarantine,
	} {
		out, err := os.Create(filepath.Join(t.TempDir(), "output"))
		require.NoError(t, err)
		virtual.Test(t, func(*testing.T) {
			defer func(stdout *os.File) { os.Stdout = stdout }(os.Stdout)
			os.Stdout = out
			example()
		})
		require.NoError(t, out.Close())

		got, err := os.ReadFile(out.Name())
		require.NoError(t, err)
		require.Equal(t, want+"\n", string(got))
	}
}

// An exampleCluster runs nodes in one process, on a network in memory.
type exampleCluster struct {
	dir     string
	network *transport.Network
	initial []stele.Peer
	nodes   map[string]*stele.Node
}

// startCluster creates a cluster with the given initial members, and waits until all are in sync.
func startCluster(ctx context.Context, names ...string) *exampleCluster {
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	c := &exampleCluster{
		dir:     dir,
		network: transport.NewNetwork(1, nil),
		nodes:   map[string]*stele.Node{},
	}

	for _, name := range names {
		c.initial = append(c.initial, stele.Peer{Name: name, Addr: name})
	}
	for _, name := range names {
		c.open(ctx, stele.Config{Name: name, InitialMembers: c.initial})
	}
	for _, node := range c.nodes {
		check(node.WaitInSync(ctx))
	}
	return c
}

// open starts a node on the cluster's network.
func (c *exampleCluster) open(ctx context.Context, cfg stele.Config) *stele.Node {
	cfg.Cluster = "shop"
	cfg.LogHandler = slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError})
	cfg.Dir = filepath.Join(c.dir, cfg.Name)
	cfg.Transport = c.network.Transport(cfg.Name)
	node, err := stele.Open(ctx, cfg)
	check(err)

	c.nodes[cfg.Name] = node
	return node
}

// stop discards the cluster. A service calls Node.Shutdown instead.
func (c *exampleCluster) stop() {
	for _, node := range c.nodes {
		node.Abort()
	}
	check(os.RemoveAll(c.dir))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
