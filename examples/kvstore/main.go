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
	"slices"
	"strconv"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/internal/demo"
	"github.com/stelelog/stele/topic/kv"
)

const increments = 200

func main() {
	if err := demo.Run(run); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, c *demo.Cluster) (err error) {
	nodes := c.Nodes[:]
	stores := make([]*kv.Store, len(c.Nodes))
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

	node, err := c.Restart(ctx, victim)
	if err != nil {
		return err
	}
	return verify(ctx, node)
}

func verify(ctx context.Context, node *stele.Node) error {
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
		want++
		if want > increments {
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
