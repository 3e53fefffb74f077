// Statemachine replicates the balances of a bank. The machine is in bank.go; load.go brings in
// existing state, and leader.go lets one node decide. The folder replicatedmap has a smaller program.
//
// It runs three nodes, which load the balances of an old system. Two race to empty an account while
// the third crashes. They then lead in turn, and the first one's late command is refused. The third
// node restarts, restores a snapshot and checks the balances.
//
//	go run ./examples/statemachine
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"maps"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/internal/demo"
	"github.com/stelelog/stele/topic/state"
)

const funds = 300

func main() {
	if err := demo.Run(run); err != nil {
		log.Fatal(err)
	}
}

// A branch is a node with its copy of the bank.
type branch struct {
	node    *stele.Node
	bank    Bank
	replica *state.Replica[int]
}

func (b *branch) openBank(ctx context.Context) (err error) {
	b.bank = Bank{}
	// The default is 8 MiB. A small value makes this short run take snapshots.
	b.replica, err = state.Open(ctx, b.node, "bank", b.bank, state.Config{SnapshotBytes: 4 << 10})
	return err
}

func (b *branch) transfer(ctx context.Context, t Transfer) (balance int, err error) {
	command, err := json.Marshal(t)
	if err != nil {
		return 0, err
	}
	return b.replica.Propose(ctx, command)
}

func run(ctx context.Context, c *demo.Cluster) error {
	oldSnapshot := fmt.Sprintf(`{"savings": %d}`, funds)
	branches := make([]branch, len(c.Nodes))
	for i, node := range c.Nodes {
		branches[i].node = node
		if err := branches[i].openBank(ctx); err != nil {
			return err
		}
		if err := branches[i].load(ctx, strings.NewReader(oldSnapshot)); err != nil {
			return err
		}
	}

	// Each transfer is applied once, so the results count the transfers that succeeded.
	done := make(chan error)
	for _, b := range branches[1:] {
		go func() {
			for {
				balance, err := b.transfer(ctx, Transfer{From: "savings", To: "checking", Amount: 1})
				if balance == funds/2 {
					branches[0].node.Abort()
					fmt.Println("crashed a node at", balance)
				}
				if err != nil {
					done <- err
					return
				}
			}
		}()
	}
	for range 2 {
		if err := <-done; !errors.Is(err, errInsufficientFunds) {
			return err
		}
	}

	if err := payInterest(ctx, &branches[1], &branches[2]); err != nil {
		return err
	}

	if err := branches[1].replica.Snapshot(ctx); err != nil {
		return err
	}
	node, err := c.Restart(ctx, 0)
	if err != nil {
		return err
	}
	return verify(ctx, &branch{node: node})
}

func verify(ctx context.Context, b *branch) error {
	if err := b.openBank(ctx); err != nil {
		return err
	}

	var balances Bank
	if err := b.replica.Read(ctx, func() { balances = maps.Clone(b.bank) }); err != nil {
		return err
	}

	fmt.Println("balances on the restarted node:", balances)
	if want := (Bank{"savings": 0, "checking": funds, "interest": funds / 10}); !maps.Equal(balances, want) {
		return fmt.Errorf("the balances should be %v", want)
	}
	return nil
}
