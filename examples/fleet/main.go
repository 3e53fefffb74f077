// Fleet runs a service as three processes with the same settings, replaces each with a new one under
// load, deletes the old disks, and verifies that every acknowledged order is still there.
//
// shop.go is the service, and fleet.go stands for your orchestrator. It needs SIGTERM, which Windows lacks.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/cli"
)

func main() {
	if registry := os.Getenv("FLEET_REGISTRY"); registry != "" {
		runShop(registry)
		return
	}

	dir, err := os.MkdirTemp("", "stele-fleet-")
	if err != nil {
		log.Fatal(err)
	}
	if err := run(&fleet{dir: dir, token: rand.Text()}); err != nil {
		log.Fatalf("%v; the logs are in %s", err, dir)
	}
	if err := os.RemoveAll(dir); err != nil {
		log.Fatal(err)
	}
}

func run(f *fleet) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	defer f.kill()

	for range 3 {
		if err := f.add(ctx); err != nil {
			return err
		}
	}

	// The only step that an operator ever takes.
	if cli.Run(ctx, cli.Config{HTTP: f.list()[0].admin, Token: f.token}, []string{"init", "-timeout", "1m"}) != 0 {
		return errors.New("stele init failed")
	}
	if err := f.waitInSync(ctx); err != nil {
		return err
	}

	var acknowledged []string
	var load sync.WaitGroup
	loading, stopLoad := context.WithCancel(ctx)
	load.Go(func() { acknowledged = placeOrders(loading, f) })
	err := replaceAll(ctx, f)
	stopLoad()
	load.Wait()
	if err != nil {
		return err
	}
	return verify(ctx, f, acknowledged)
}

// replaceAll is a rolling deploy, which adds a machine before it removes one.
func replaceAll(ctx context.Context, f *fleet) error {
	for _, old := range f.list() {
		began := time.Now()
		if err := f.add(ctx); err != nil {
			return err
		}
		if err := f.waitInSync(ctx); err != nil {
			return err
		}
		if err := f.remove(old); err != nil {
			return err
		}
		fmt.Printf("replaced %s in %v, and deleted its disk\n", old.name, time.Since(began).Round(time.Second))
	}
	return nil
}

// placeOrders sends orders to the ready machines in turn, like a load balancer, until ctx ends.
func placeOrders(ctx context.Context, f *fleet) (acknowledged []string) {
	failed := 0
	for i := 0; ctx.Err() == nil; i++ {
		time.Sleep(5 * time.Millisecond)
		machines := f.list()
		m := machines[i%len(machines)]
		if !succeeds(ctx, http.MethodGet, m.admin+"/ready") {
			continue
		}

		id := fmt.Sprint("order-", i)
		if succeeds(ctx, http.MethodPost, m.shop+"/orders/"+id) {
			acknowledged = append(acknowledged, id)
		} else if ctx.Err() == nil {
			failed++
		}
	}

	fmt.Printf("%d orders were acknowledged, and %d failed\n", len(acknowledged), failed)
	return acknowledged
}

// verify reads the topic through a client.
func verify(ctx context.Context, f *fleet, acknowledged []string) error {
	client, err := stele.Connect(ctx, stele.ClientConfig{Cluster: "shop", Addrs: []string{f.list()[0].peer}})
	if err != nil {
		return err
	}
	defer client.Abort()

	copies, err := countOrders(ctx, client)
	if err != nil {
		return err
	}
	for _, id := range acknowledged {
		if copies[id] != 1 {
			return fmt.Errorf("%s is stored %d times", id, copies[id])
		}
	}
	if members := len(client.Members()); members != 3 || len(acknowledged) == 0 {
		return fmt.Errorf("the cluster has %d members, and has acknowledged %d orders", members, len(acknowledged))
	}

	fmt.Println("three new members hold every acknowledged order exactly once")
	return nil
}

// countOrders returns how often the topic holds each order.
func countOrders(ctx context.Context, client *stele.Node) (map[string]int, error) {
	reader, err := client.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"orders"}, StopAtEnd: true})
	if err != nil {
		return nil, err
	}
	defer reader.Close()

	copies := map[string]int{}
	for record, err := range reader.Records(ctx) {
		if err != nil {
			return nil, err
		}
		copies[string(record.Value)]++
	}
	return copies, nil
}
