// Replicated is one of three nodes that share a secret. Each writes a record every second, until it is stopped.
//
//	export STELE_SECRET=$(openssl rand -hex 16)
//	replicated a & replicated b & replicated c &
//
// On separate machines, change the addresses.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/stelelog/stele"
)

func main() {
	if len(os.Args) != 2 || os.Getenv("STELE_SECRET") == "" {
		log.Fatal("usage: STELE_SECRET=... replicated a|b|c")
	}
	ctx := context.Background()

	node, err := stele.Open(ctx, stele.Config{
		Name:           os.Args[1],
		Dir:            "hello-data-" + os.Args[1],
		InitialMembers: []stele.Peer{{Name: "a", Addr: "127.0.0.1:7941"}, {Name: "b", Addr: "127.0.0.1:7942"}, {Name: "c", Addr: "127.0.0.1:7943"}},
		Secret:         []byte(os.Getenv("STELE_SECRET")),
	})
	check(err)
	check(node.WaitReady(ctx)) // the first start needs all three
	running, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(running, stop)        // a second signal kills
	err = greet(ctx, node, running.Done())  // produces until the signal
	check(errors.Join(err, shutDown(node))) // node.Shutdown waits, here for up to a minute, until the others can spare it
}

// shutDown has a deadline of its own. Without one, it would wait for as long as another node is down.
func shutDown(node *stele.Node) error {
	grace, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	return node.Shutdown(grace)
}

// greet writes until stop is closed. The signal does not cancel ctx, so a write in progress completes.
func greet(ctx context.Context, node *stele.Node, stop <-chan struct{}) error {
	_, err := node.EnsureTopic(ctx, "greetings", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	if err != nil {
		return err
	}
	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		return err
	}

	for {
		select {
		case <-stop:
			return nil // Produce leaves nothing to flush
		case <-time.After(time.Second):
		}

		call, cancel := context.WithTimeout(ctx, 15*time.Second)
		pos, err := producer.Produce(call, "greetings", stele.Record{Value: []byte("hello from " + node.Name())})
		cancel()

		switch {
		case err == nil:
			fmt.Printf("%s wrote offset %d\n", node.Name(), pos[0].Offset)
		case errors.Is(err, stele.ErrClosed): // the node has failed or was removed
			return err
		default: // exiting would cost the cluster a voter
			fmt.Printf("%s has no acknowledgement (%v): %v\n", node.Name(), stele.OutcomeOf(err), err)
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
