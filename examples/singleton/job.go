package main

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/lease"
)

// runSingleton calls step ten times a second on one node at a time, until ctx ends or step fails.
func runSingleton(ctx context.Context, node *stele.Node, step func(lease.Token) error) error {
	leases, err := lease.Open(ctx, node, "jobs", lease.Config{})
	if err != nil {
		return err
	}

	// The default is 10 s. A smaller TTL fails over sooner, and tolerates shorter outages.
	return leases.Run(ctx, "billing", lease.Options{TTL: 3 * time.Second}, func(ctx context.Context, token lease.Token) error {
		for ctx.Err() == nil {
			if err := step(token); err != nil {
				return err
			}
			time.Sleep(100 * time.Millisecond)
		}
		return ctx.Err()
	})
}

var errFenced = errors.New("a later holder has written")

// A Database stands for whatever the job writes to. It checks tokens, because a process that
// is paused cannot notice that it has lost its lease.
type Database struct {
	mu      sync.Mutex
	highest lease.Token
}

// Write accepts a write unless a later holder of the lease has made one.
func (db *Database) Write(token lease.Token) error {
	db.mu.Lock()
	defer db.mu.Unlock()
	if token < db.highest {
		return errFenced
	}
	db.highest = token
	return nil
}
