package lease_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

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

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
