// Kvstore keeps a counter in a replicated key-value store. The part to copy is counter.go.
//
// It runs three nodes. Two race to increment the counter while the third, the leader, crashes.
// That node then restarts, and a watch there checks that each increment happened once.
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
	"github.com/stelelog/stele/topic/kv"
)

const increments = 200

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
	nodes, stores := make([]*stele.Node, 3), make([]*kv.Store, 3)
	for i := range nodes {
		if nodes[i], err = stele.Open(ctx, configs[i]); err != nil {
			return err
		}
		defer nodes[i].Close(ctx)
	}
	for i := range stores {
		if stores[i], err = kv.Open(ctx, nodes[i], "counters", kv.Config{}); err != nil {
			return err
		}
	}
	if _, err := stores[0].Create(ctx, "visits", []byte("0")); err != nil {
		return err
	}

	victim := max(slices.IndexFunc(nodes, leads), 0)
	done := make(chan error, 2)
	for _, store := range slices.Delete(stores, victim, victim+1) {
		go func() {
			for range increments / 2 {
				n, err := increment(ctx, store, "visits")
				if err != nil {
					done <- err
					return
				}
				if n == increments/2 {
					nodes[victim].Abort()
					fmt.Println("crashed the leader at", n)
				}
			}
			done <- nil
		}()
	}
	if err := errors.Join(<-done, <-done); err != nil {
		return err
	}
	return restartAndVerify(ctx, configs[victim])
}

func restartAndVerify(ctx context.Context, cfg stele.Config) error {
	cfg.Listener = nil // closed by the crash; the node listens on its member address
	node, err := stele.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer node.Close(ctx)
	store, err := kv.Open(ctx, node, "counters", kv.Config{})
	if err != nil {
		return err
	}
	want := 0
	for change, err := range store.WatchKey(ctx, "visits", 0) {
		if err != nil {
			return err
		}
		if got := string(change.Events[0].Value); got != strconv.Itoa(want) {
			return fmt.Errorf("the counter became %s instead of %d", got, want)
		}
		if want++; want > increments {
			break
		}
	}
	fmt.Printf("ok: the restarted node has seen each of %d increments once\n", increments)
	return nil
}

// leads reports whether n leads the partition that holds the store's commands.
func leads(n *stele.Node) bool {
	partitions := n.Status().Partitions
	return len(partitions) > 0 && partitions[0].Role.IsLeader()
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
