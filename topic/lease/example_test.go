package lease_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/lease"
)

// Run a job on one node at a time. Every node of the service makes the same calls.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	defer node.Close(ctx)

	leases, err := lease.Open(ctx, node, "jobs", lease.Config{})
	check(err)
	err = leases.Run(ctx, "billing", lease.Options{Value: []byte("node a")}, func(ctx context.Context, _ lease.Token) error {
		// ctx is canceled if the lease is lost.
		holder, err := leases.Holder(ctx, "billing")
		if err != nil {
			return err
		}
		fmt.Printf("billing runs on %s\n", holder.Value)
		return nil
	})
	check(err)

	_, err = leases.Holder(ctx, "billing")
	fmt.Println("released:", errors.Is(err, lease.ErrNotHeld))
	// Output:
	// billing runs on node a
	// released: true
}

// Follow the leader of an election.
func ExampleSet_Watch() {
	ctx, leases, done := exampleSet()
	defer done()
	l, err := leases.Acquire(ctx, "leader", lease.Options{Value: []byte("10.0.0.1:80")})
	check(err)
	for holder, err := range leases.Watch(ctx, "leader") {
		check(err)
		if holder.Token == 0 {
			fmt.Println("there is no leader")
			break
		}
		fmt.Printf("the leader is %s\n", holder.Value)
		check(l.Release(ctx))
	}
	// Output:
	// the leader is 10.0.0.1:80
	// there is no leader
}

// Take a lease from a holder that is known to be dead, without waiting for its TTL.
func ExampleSet_Break() {
	ctx, leases, done := exampleSet()
	defer done()
	old, err := leases.Acquire(ctx, "import", lease.Options{TTL: time.Hour})
	check(err)
	_, err = leases.Break(ctx, "import", lease.BreakOptions{Token: old.Token(), Force: true})
	check(err)
	next, err := leases.TryAcquire(ctx, "import", lease.Options{})
	check(err)
	fmt.Println("higher token:", next.Token() > old.Token())
	// Output: higher token: true
}

// exampleSet returns a set on a new node.
func exampleSet() (_ context.Context, _ *lease.Set, done func()) {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	leases, err := lease.Open(ctx, node, "jobs", lease.Config{})
	check(err)
	return ctx, leases, func() { check(errors.Join(node.Close(ctx), os.RemoveAll(dir))) }
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
