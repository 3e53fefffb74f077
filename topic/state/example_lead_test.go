package state_test

import (
	"context"
	"log"
	"strconv"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/state"
)

// A lease elects one node, and Lead keeps a former leader's delayed commands from taking effect.
func ExampleReplica_Lead() {
	ctx := context.Background()
	node, err := stele.Open(ctx, stele.Config{Dir: "data"})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)

	stock := new(Stock)
	replica, err := state.Open(ctx, node, "stock", stock, state.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer replica.Close(ctx)

	leases, err := lease.Open(ctx, node, "elections", lease.Config{})
	if err != nil {
		log.Fatal(err)
	}

	err = leases.Run(ctx, "stock", lease.Options{}, func(ctx context.Context, token lease.Token) error {
		leader, err := replica.Lead(ctx, uint64(token))
		if err != nil {
			return err
		}
		for {
			// Decide how many items to order, to fill the stock up to 100.
			var command []byte
			if err := leader.Read(ctx, func() { command = []byte(strconv.Itoa(100 - stock.Items)) }); err != nil {
				return err
			}
			if _, err := leader.Propose(ctx, command); err != nil {
				return err
			}
			time.Sleep(time.Second)
		}
	})
	log.Print(err) // call Run again to stay in the election
}
