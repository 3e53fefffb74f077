// Edge runs devices that record while they are offline, and a centre that gets all of their readings. Settings go the
// other way. First make the certificates, of which each device needs only its own:
//
//	go run ./topic/admin/cmd/stele cert init -members node-1 -clients shop-1,shop-2
//
// Then run each of these in a terminal of its own, in any order:
//
//	go run ./examples/edge -name centre
//	go run ./examples/edge -name shop-1
//
// Type a reading such as 21.5 at a device, and a setting such as unit=celsius at the centre. Stop the centre and type more
// readings. They still have the unit, and they arrive when the centre is back.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/stelelog/stele"
)

const centreName = "centre"

var (
	name   = flag.String("name", centreName, "centre, or the name of a device")
	centre = flag.String("centre", "127.0.0.1:7100", "the address at which devices reach the centre")
	listen = flag.String("listen", "", "the address on which the centre listens, if that differs")
	certs  = flag.String("certs", "certs", "the folder of the certificates")
	check  = flag.Duration("check", time.Minute, "how often the centre checks its devices")
)

// topics are the same on both sides.
var topics = map[string]stele.TopicConfig{
	// A limit in bytes keeps as much of an outage as the disk allows, whereas an age would also end a short one's records.
	"readings": {Retention: stele.Retention{Bytes: 1 << 30}},
	// A device must come online before the deletion of a setting is forgotten.
	"settings": {Compact: true, TombstoneAge: 90 * 24 * time.Hour},
}

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	if err := run(ctx); ctx.Err() == nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	cfg := stele.Config{
		Dir: *name + "-data",
	}
	if *name == centreName { // a device opens no port
		cfg.Cluster = centreName
		cfg.Advertise = *centre
		cfg.Listen = *listen
		if err := secure(&cfg); err != nil {
			return err
		}
	}

	node, err := stele.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer node.Close(context.WithoutCancel(ctx))

	for topic, cfg := range topics {
		if _, err := node.EnsureTopic(ctx, topic, cfg); err != nil {
			return err
		}
	}

	if *name == centreName {
		return runCentre(ctx, node)
	}
	return runDevice(ctx, node, stele.ClientConfig{
		Cluster: centreName,
		Addrs:   []string{*centre},
		Name:    *name,
		TLS:     credential("clients/" + *name),
	})
}

// storeInput stores a record for each line of standard input, until ctx ends.
func storeInput(ctx context.Context, node *stele.Node, topic string, parse func(line string) (stele.Record, error)) error {
	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		return err
	}

	lines := make(chan string)
	go func() {
		for input := bufio.NewScanner(os.Stdin); input.Scan(); {
			lines <- input.Text()
		}
	}()

	for {
		select {
		case <-ctx.Done():
			return ctx.Err()

		case line := <-lines:
			record, err := parse(line)
			if err != nil {
				return err
			}
			if _, err := producer.Produce(ctx, topic, record); err != nil {
				return err
			}
			fmt.Printf("stored %s\n", record.Value)
		}
	}
}
