package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/state"
)

// lead waits until this branch is elected, and calls work with the leader's handle.
func (b *branch) lead(ctx context.Context, work func(context.Context, *state.Leader[int]) error) error {
	leases, err := lease.Open(ctx, b.node, "elections", lease.Config{})
	if err != nil {
		return err
	}

	return leases.Run(ctx, "bank", lease.Options{}, func(ctx context.Context, token lease.Token) error {
		leader, err := b.replica.Lead(ctx, uint64(token))
		if err != nil {
			return err
		}
		return work(ctx, leader)
	})
}

// unpaidInterest returns a command that pays the interest that is still due. Two nodes that did so
// at once would pay twice, so it is work for the leader.
func (b *branch) unpaidInterest(ctx context.Context, leader *state.Leader[int]) ([]byte, error) {
	var due int
	if err := leader.Read(ctx, func() { due = b.bank["checking"]/10 - b.bank["interest"] }); err != nil {
		return nil, err
	}
	return json.Marshal(Transfer{To: "interest", Amount: due})
}

// payInterest lets one leader decide on a payment, but send it only after its successor has paid.
func payInterest(ctx context.Context, first, second *branch) error {
	var deposed *state.Leader[int]
	var delayed []byte
	err := first.lead(ctx, func(ctx context.Context, leader *state.Leader[int]) (err error) {
		deposed = leader
		delayed, err = first.unpaidInterest(ctx, leader)
		return err
	})
	if err != nil {
		return err
	}

	err = second.lead(ctx, func(ctx context.Context, leader *state.Leader[int]) error {
		payment, err := second.unpaidInterest(ctx, leader)
		if err == nil {
			_, err = leader.Propose(ctx, payment)
		}
		return err
	})
	if err != nil {
		return err
	}

	if _, err = deposed.Propose(ctx, delayed); !errors.Is(err, state.ErrDeposed) {
		return fmt.Errorf("the delayed payment should have been refused, but its error is %v", err)
	}
	fmt.Println("refused a second payment:", err)
	return nil
}
