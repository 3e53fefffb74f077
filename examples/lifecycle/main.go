// Lifecycle takes nodes through their life in a cluster: join, promotion, the catch-up
// gate, quarantine, decommission and the refused return.
//
//	go run ./examples/lifecycle
//
// It takes about 20 seconds, because a new metadata leader promotes no learner for 12.
// The host supplies the transport: here an in-memory network whose links it can cut.
// See examples/httptransport for one that runs over the host's HTTP server.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/transport"
)

func main() {
	if err := run(context.Background(), os.Stdout); err != nil {
		log.Fatal(err)
	}
}

// A host runs nodes in one process. Their names are also their addresses.
type host struct {
	out         io.Writer
	dir         string
	network     *transport.Network
	nodes       map[string]*stele.Node
	quarantined chan stele.Quarantined
}

func run(ctx context.Context, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "stele-lifecycle-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	h := &host{out, dir, transport.NewNetwork(1, nil), map[string]*stele.Node{}, make(chan stele.Quarantined, 16)}
	defer func() {
		for _, node := range h.nodes {
			node.Abort()
		}
	}()
	for _, step := range []func(context.Context) error{h.bootstrap, h.join, h.missDeletion, h.inspectQuarantine, h.decommission} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// open starts a node. Nodes a, b and c bootstrap the cluster, and others join it.
func (h *host) open(ctx context.Context, name string) error {
	cfg := stele.Config{
		Cluster: "lifecycle", Name: name, Dir: filepath.Join(h.dir, name), Transport: h.network.Transport(name),
		InitialMembers:  []stele.Peer{{Name: "a", Addr: "a"}, {Name: "b", Addr: "b"}, {Name: "c", Addr: "c"}},
		QuarantineGrace: time.Hour,
		NoRebalance:     true, // c keeps its replica
		DiskReserve:     1 << 20,
	}
	switch name {
	case "c":
		cfg.Events.Quarantined = func(q stele.Quarantined) { h.quarantined <- q }
	case "d":
		cfg.InitialMembers, cfg.Join = nil, []string{"a", "b", "c"}
	}
	node, err := stele.Open(ctx, cfg)
	if err == nil {
		h.nodes[name] = node
	}
	return err
}

func (h *host) bootstrap(ctx context.Context) error {
	if err := errors.Join(h.open(ctx, "c"), h.open(ctx, "b"), h.open(ctx, "a")); err != nil {
		return err
	}
	if _, err := h.nodes["a"].CreateTopic(ctx, "orders", stele.TopicConfig{}); err != nil {
		return err
	}
	producer, err := h.nodes["a"].NewProducer(stele.ProducerConfig{})
	if err != nil {
		return err
	}
	if _, err := producer.Produce(ctx, "orders", stele.Record{Value: []byte("order 1")}); err != nil {
		return err
	}
	return errors.Join(producer.Close(ctx), h.nodes["c"].WaitInSync(ctx))
}

// join adds d, which serves as a learner until the leader promotes it.
func (h *host) join(ctx context.Context) error {
	if err := h.open(ctx, "d"); err != nil {
		return err
	}
	d := h.nodes["d"]
	for _, wait := range []func(context.Context) error{d.WaitReady, d.WaitInSync} {
		if err := wait(ctx); err != nil {
			return err
		}
		members := d.Members()
		fmt.Fprintln(h.out, "d is a", members[len(members)-1].Seat)
	}
	return nil
}

// missDeletion re-creates the topic while c is down. When c returns, the catch-up gate
// keeps it from acting on its stale metadata.
func (h *host) missDeletion(ctx context.Context) error {
	a := h.nodes["a"]
	plan, err := a.PlanStop(ctx, "c")
	if err != nil {
		return err
	}
	fmt.Fprintln(h.out, plan)
	if err := errors.Join(h.nodes["c"].Close(ctx), a.DeleteTopic(ctx, "orders")); err != nil {
		return err
	}
	orders, err := a.CreateTopic(ctx, "orders", stele.TopicConfig{})
	if err != nil {
		return err
	}
	for name := range h.nodes {
		h.network.Cut(name, "c")
	}
	if err := h.open(ctx, "c"); err != nil {
		return err
	}
	c := h.nodes["c"]
	show := func() {
		fmt.Fprintf(h.out, "c has caught up: %v, knows the new topic: %v\n", c.AppliedCaughtUp(), c.Topics()[0].Incarnation == orders.Incarnation)
	}
	show()
	h.network.HealAll()
	if err := c.WaitReady(ctx); err != nil {
		return err
	}
	show()
	return nil
}

// inspectQuarantine reads c's copy of the old topic, and frees its space.
func (h *host) inspectQuarantine(ctx context.Context) error {
	var q stele.Quarantined
	select {
	case q = <-h.quarantined:
	case <-ctx.Done():
		return ctx.Err()
	}
	c := h.nodes["c"]
	reader, err := c.ReadQuarantined(ctx, stele.QuarantineSource{Dir: q.Dir})
	if err != nil {
		return err
	}
	defer reader.Close()
	for record, err := range reader.Records(ctx) {
		if err != nil {
			return err
		}
		fmt.Fprintf(h.out, "c quarantined %q: %s\n", record.Value, q.Reason.Text)
	}
	reader.Close() // a directory that is being read cannot be reclaimed
	_, err = c.ReclaimQuarantined(ctx, q.Dir)
	return err
}

// decommission removes d, which ends its blocked calls. Its directory can never return.
func (h *host) decommission(ctx context.Context) error {
	reader, err := h.nodes["d"].NewReader(ctx, stele.TopicPartition{Topic: "orders"}, stele.FromStart())
	if err != nil {
		return err
	}
	if _, err := h.nodes["a"].Decommission(ctx, "d", stele.DecommissionOptions{}); err != nil {
		return err
	}
	var removed *stele.RemovedError
	if _, err := reader.Fetch(ctx, 1); !errors.As(err, &removed) { // the topic is empty
		return fmt.Errorf("fetch on d: want a RemovedError, got %v", err)
	}
	fmt.Fprintln(h.out, "d was removed, and its reader ended")

	if err := errors.Join(h.nodes["d"].Close(ctx), h.open(ctx, "d")); err != nil {
		return err
	}
	if err := h.nodes["d"].WaitReady(ctx); !errors.As(err, &removed) {
		return fmt.Errorf("restart of d: want a RemovedError, got %v", err)
	}
	fmt.Fprintln(h.out, "d cannot return with its old directory")
	return nil
}
