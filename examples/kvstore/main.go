// Kvstore is a replicated map with compare-and-set, built on a compacted topic.
// The part to copy is store.go.
//
// It runs three nodes. Two race to increment a counter while the third, the leader,
// crashes. It then compacts the topic, restarts that node and checks the counter there.
//
//	go run ./examples/kvstore
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/stelelog/stele"
)

const (
	topic      = "kv"
	increments = 200
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "stele-kvstore-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	configs, err := configure(dir)
	if err != nil {
		return err
	}
	nodes, stores := make([]*stele.Node, 3), make([]*Store, 3)
	for i := range nodes {
		if nodes[i], err = stele.Open(ctx, configs[i]); err != nil {
			return err
		}
		defer nodes[i].Close(ctx)
	}
	for i := range stores {
		if stores[i], err = OpenStore(ctx, nodes[i], topic); err != nil {
			return err
		}
	}

	victim := max(slices.IndexFunc(nodes, leads), 0)
	crashMidway := func(count int) {
		if count == increments/2 {
			nodes[victim].Abort()
			fmt.Println("crashed the leader at", count)
		}
	}
	stores = slices.Delete(stores, victim, victim+1)
	done := make(chan error)
	for _, s := range stores {
		go func() { done <- increment(ctx, s, increments/2, crashMidway) }()
	}
	if err := errors.Join(<-done, <-done); err != nil {
		return err
	}
	if err := stores[0].node.CompactTopic(ctx, topic); err != nil {
		return err
	}
	return restartAndVerify(ctx, configs[victim])
}

// increment adds 1 to the counter n times, and reports each new value.
func increment(ctx context.Context, s *Store, n int, report func(int)) error {
	for n > 0 {
		old, err := s.Get(ctx, "counter")
		if err != nil {
			return err
		}
		count, _ := strconv.Atoi(old) // 0 if absent
		ok, err := s.CompareAndSet(ctx, "counter", old, strconv.Itoa(count+1))
		if err != nil && !errors.Is(err, stele.ErrRetry) {
			return err
		}
		if ok {
			report(count + 1)
			n--
		}
	}
	return nil
}

func restartAndVerify(ctx context.Context, cfg stele.Config) error {
	cfg.Listener = nil // closed by the crash; the node listens on its member address
	node, err := stele.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer node.Close(ctx)
	s, err := OpenStore(ctx, node, topic)
	if err != nil {
		return err
	}
	got, err := s.Get(ctx, "counter")
	if err != nil {
		return err
	}
	if got != strconv.Itoa(increments) {
		return fmt.Errorf("the counter is %q after %d increments", got, increments)
	}
	fmt.Printf("ok: the restarted node reads %s after %d increments\n", got, increments)
	return nil
}

// configure returns the configurations of three nodes on loopback ports.
func configure(dir string) ([]stele.Config, error) {
	configs, peers := make([]stele.Config, 3), make([]stele.Peer, 3)
	for i := range configs {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		name := fmt.Sprint("node-", i+1)
		peers[i] = stele.Peer{Name: name, Addr: listener.Addr().String()}
		configs[i] = stele.Config{
			Cluster: "kvstore", Name: name, Dir: filepath.Join(dir, name), InitialMembers: peers, Listener: listener,
			JournalBytes: 4 << 20, DiskReserve: 4 << 20, // small files for a short run
		}
	}
	return configs, nil
}

func leads(n *stele.Node) bool {
	partitions := n.Status().Partitions
	return len(partitions) > 0 && partitions[0].Role.IsLeader()
}
