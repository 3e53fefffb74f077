// Pipeline accepts orders on three nodes, turns each into one invoice and one
// shipment, and copies it to a reminder topic after a delay. It crashes two nodes
// along the way, and checks that no order was lost or repeated.
//
//	go run ./examples/pipeline
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/internal/demo"
)

const orders = 900

func main() {
	if err := demo.Run(run); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, cluster *demo.Cluster) error {
	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	nodes := cluster.Nodes[:]
	for _, node := range nodes {
		if err := setUp(ctx, node); err != nil {
			return err
		}
		workers.Go(func() { transform(ctx, node) })
	}

	// Any running node accepts orders, even the last one, which has no quorum.
	for id := range orders {
		if id == orders/3 || id == 2*orders/3 {
			last := len(nodes) - 1
			fmt.Println("crashing", nodes[last].Name())
			nodes[last].Abort()
			nodes = nodes[:last]
		}
		key := []byte(strconv.Itoa(id))
		if _, err := nodes[id%len(nodes)].Accept(ctx, "orders", stele.Record{Key: key, Value: key}); err != nil {
			return err
		}
		time.Sleep(time.Millisecond) // so that the crashes interrupt every stage
	}

	// Orders that a crashed node had not delivered are on its disk.
	for _, i := range []int{1, 2} {
		fmt.Println("restarting", cluster.Nodes[i].Name())
		node, err := cluster.Restart(ctx, i)
		if err != nil {
			return err
		}
		workers.Go(func() { transform(ctx, node) })
	}
	return verify(ctx, nodes[0])
}

// setUp is idempotent, so every node can run it at startup.
func setUp(ctx context.Context, node *stele.Node) error {
	for _, name := range []string{"orders", "invoices", "shipments", "reminders"} {
		_, err := node.EnsureTopic(ctx, name, stele.TopicConfig{Partitions: 3, Retention: stele.Retention{Age: 24 * time.Hour}})
		if err != nil {
			return err
		}
	}
	return node.Attach(ctx, "orders", "reminders", stele.AttachConfig{Delay: time.Second})
}

// transform writes one invoice and one shipment for each order, until the node stops.
func transform(ctx context.Context, node *stele.Node) {
	group := stele.ConsumerConfig{
		Group:          "billing",
		Topics:         []string{"orders"},
		SessionTimeout: 2 * time.Second,
	}
	err := node.Transform(ctx, group, func(ctx context.Context, tx *stele.Tx, order stele.ConsumerRecord) error {
		invoice := stele.Record{Key: order.Key, Value: fmt.Appendf(nil, "invoice for order %s", order.Value)}
		return errors.Join(tx.Produce(ctx, "invoices", invoice), tx.Produce(ctx, "shipments", order.Record))
	})
	if !errors.Is(err, stele.ErrClosed) && ctx.Err() == nil {
		log.Printf("%s: %v", node.Name(), err)
	}
}
