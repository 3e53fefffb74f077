// Fleet runs a service as three processes with the same settings, and deploys twice under load. The
// first release crashes and is rolled back. The second replaces every process with no grace period
// at all. Each disk is deleted with its process. At the end, every acknowledged record and key must be there.
//
// shop.go is the service, and fleet.go stands for your orchestrator. A run takes about three minutes.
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

	"github.com/stelelog/stele/topic/admin/cli"
)

func main() {
	if registry := os.Getenv("FLEET_REGISTRY"); registry != "" {
		if release(os.Getenv("FLEET_RELEASE")) == badRelease {
			time.AfterFunc(10*time.Second, func() { panic("a bug in this release") })
		}
		runShop(registry)
		return
	}

	dir, err := os.MkdirTemp("", "stele-fleet-")
	if err != nil {
		log.Fatal(err)
	}

	f := &fleet{
		dir:    dir,
		token:  rand.Text(),
		secret: rand.Text(),
	}
	if err := run(f); err != nil {
		log.Fatalf("%v; the logs are in %s", err, dir)
	}
	if err := os.RemoveAll(dir); err != nil {
		log.Fatal(err)
	}
}

func run(f *fleet) error {
	ctx, cancel := context.WithTimeout(context.Background(), 7*time.Minute)
	defer cancel()
	defer f.kill()

	if err := os.WriteFile(f.secretFile(), []byte(f.secret), 0o600); err != nil {
		return err
	}
	first, err := f.add(ctx, goodRelease, 3)
	if err != nil {
		return err
	}

	// The only step that an operator ever takes.
	if cli.Run(ctx, cli.Config{HTTP: first[0].admin, Token: f.token}, []string{"init", "-timeout", "1m"}) != 0 {
		return errors.New("stele init failed")
	}
	if err := await(ctx, first, "/in-sync", "/ready"); err != nil {
		return err
	}

	var acknowledged []string
	var load sync.WaitGroup
	loading, stopLoad := context.WithCancel(ctx)
	load.Go(func() { acknowledged = placeOrders(loading, f) })
	err = deploy(ctx, f)
	stopLoad()
	load.Wait()
	if err != nil {
		return err
	}
	return verify(ctx, f, acknowledged)
}

// deploy tries the bad release, and then the good one.
func deploy(ctx context.Context, f *fleet) error {
	if err := rollBack(ctx, f); err != nil {
		return err
	}
	return replaceAll(ctx, f)
}

// rollBack starts three machines with the bad release, and deletes them once they have crashed.
func rollBack(ctx context.Context, f *fleet) error {
	added, err := f.add(ctx, badRelease, 3)
	if err != nil {
		return err
	}
	if err := await(ctx, added, "/ready"); err != nil {
		return err
	}

	for _, m := range added {
		_ = m.process.Wait() // the crash
		if err := f.remove(m); err != nil {
			return err
		}
	}
	fmt.Println("rolled back three machines that joined and crashed, and deleted their disks")
	return nil
}

// replaceAll is a rolling deploy, which kills an old machine as soon as a new one passes its probes.
func replaceAll(ctx context.Context, f *fleet) error {
	for _, old := range f.list() {
		began := time.Now()
		added, err := f.add(ctx, goodRelease, 1)
		if err != nil {
			return err
		}
		if err := await(ctx, added, "/in-sync", "/ready"); err != nil {
			return err
		}

		if err := f.remove(old); err != nil {
			return err
		}
		fmt.Printf("%s was in sync after %v; killed %s, and deleted its disk\n", added[0].name, time.Since(began).Round(time.Second), old.name)
	}
	return nil
}

// placeOrders sends orders to the ready machines in turn, like a load balancer, until ctx ends.
func placeOrders(ctx context.Context, f *fleet) (acknowledged []string) {
	failed := 0
	for i := 0; ctx.Err() == nil; i++ {
		time.Sleep(20 * time.Millisecond)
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
