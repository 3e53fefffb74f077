// Singleton runs a job on one node at a time. The part to copy is job.go.
//
// It runs three nodes, and crashes the one that has the job. Another takes over with a higher
// token, and a late write with the old token is refused.
//
//	go run ./examples/singleton
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/internal/demo"
	"github.com/stelelog/stele/topic/lease"
)

func main() {
	if err := demo.Run(run); err != nil {
		log.Fatal(err)
	}
}

// A write is a step of the job that the database has accepted.
type write struct {
	node  int
	token lease.Token
}

func run(ctx context.Context, c *demo.Cluster) error {
	var db Database
	var jobs sync.WaitGroup
	writes := make(chan write)
	running, stop := context.WithCancelCause(ctx)
	defer jobs.Wait()
	defer stop(nil) // releases the lease before the nodes close

	for i, node := range c.Nodes {
		jobs.Go(func() {
			err := runSingleton(running, node, func(token lease.Token) error {
				if err := db.Write(token); err != nil {
					return err
				}
				select {
				case writes <- write{i, token}:
				case <-running.Done():
				}
				return nil
			})
			if !errors.Is(err, stele.ErrClosed) {
				stop(err)
			}
		})
	}

	var first write
	for {
		select {
		case <-running.Done():
			return context.Cause(running)
		case w := <-writes:
			if first.token == 0 {
				first = w
				fmt.Printf("%s runs the job with token %d; crashing it\n", c.Nodes[w.node].Name(), w.token)
				c.Nodes[w.node].Abort()
			} else if w.node != first.node {
				fmt.Printf("%s runs the job with token %d\n", c.Nodes[w.node].Name(), w.token)
				if err := db.Write(first.token); !errors.Is(err, errFenced) {
					return errors.New("the database accepted the old token")
				}
				fmt.Println("ok: a late write with the old token is refused")
				return nil
			}
		}
	}
}
