// Lifecycle takes nodes through their life in a cluster: bootstrap, join, promotion, dead
// marking, the catch-up gate, quarantine, decommission and the refused return. It is the
// program of docs/cluster.md.
//
//	go run ./examples/lifecycle
//
// It takes about a minute, because a new metadata leader promotes no learner for 12 seconds,
// and marks a node dead after 30.
//
// The host supplies the transport: here an in-memory network whose links it can cut.
// See package transport/httptransport for running over the host's HTTP server.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/transport"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Stdout); err != nil {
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

func newHost(out io.Writer, dir string) *host {
	return &host{
		out:         out,
		dir:         dir,
		network:     transport.NewNetwork(1, nil),
		nodes:       map[string]*stele.Node{},
		quarantined: make(chan stele.Quarantined, 16),
	}
}

// abort stops all nodes at once, because their data is about to be removed.
func (h *host) abort() {
	for _, node := range h.nodes {
		node.Abort()
	}
}

func run(ctx context.Context, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "stele-lifecycle-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	h := newHost(out, dir)
	defer h.abort()

	steps := []func(context.Context) error{h.bootstrap, h.join, h.markDead, h.missDeletion, h.inspectQuarantine, h.decommission}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// open starts a node. Nodes a, b and c bootstrap the cluster, and others join it.
func (h *host) open(ctx context.Context, name string) error {
	cfg := stele.Config{
		Cluster:         "shop",
		Name:            name,
		Dir:             filepath.Join(h.dir, name),
		Transport:       h.network.Transport(name),
		InitialMembers:  []stele.Peer{{Name: "a", Addr: "a"}, {Name: "b", Addr: "b"}, {Name: "c", Addr: "c"}},
		LogHandler:      slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}),
		QuarantineGrace: time.Hour,
		NoRebalance:     true, // c keeps its replica
		DiskReserve:     1 << 20,
	}
	switch name {
	case "c":
		cfg.Events.Quarantined = func(q stele.Quarantined) { h.quarantined <- q }
	case "d":
		cfg.InitialMembers = nil
		cfg.Join = []string{"a", "b", "c"}
	}

	node, err := stele.Open(ctx, cfg)
	if err != nil {
		return err
	}
	h.nodes[name] = node
	return nil
}

// bootstrap forms a cluster of three, and writes a record to a topic.
func (h *host) bootstrap(ctx context.Context) error {
	for _, name := range []string{"c", "b", "a"} {
		if err := h.open(ctx, name); err != nil {
			return err
		}
	}
	if _, err := h.nodes["a"].EnsureTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}}); err != nil {
		return err
	}

	producer, err := h.nodes["a"].NewProducer(stele.ProducerConfig{})
	if err != nil {
		return err
	}
	if _, err := producer.Produce(ctx, "orders", stele.Record{Value: []byte("order 1")}); err != nil {
		return err
	}
	if err := producer.Close(ctx); err != nil {
		return err
	}

	return h.nodes["c"].WaitInSync(ctx)
}

// join adds d, which serves as a learner until the leader promotes it.
func (h *host) join(ctx context.Context) error {
	if err := h.open(ctx, "d"); err != nil {
		return err
	}
	d := h.nodes["d"]
	if err := d.WaitReady(ctx); err != nil {
		return err
	}
	fmt.Fprintln(h.out, "d is a", member(d, "d").Seat)

	if err := d.WaitInSync(ctx); err != nil {
		return err
	}
	fmt.Fprintln(h.out, "d is a", member(d, "d").Seat)
	return nil
}

// member returns what node knows about the named member, or the zero value.
func member(node *stele.Node, name string) stele.Member {
	for _, m := range node.Members() {
		if m.Name == name {
			return m
		}
	}
	return stele.Member{}
}

// until checks a condition every second, until it holds or ctx ends.
func until(ctx context.Context, holds func() bool) error {
	for !holds() {
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// markDead stops c, and waits until the leader has given up on its heartbeats.
func (h *host) markDead(ctx context.Context) error {
	a := h.nodes["a"]
	plan, err := a.PlanStop(ctx, "c")
	if err != nil {
		return err
	}
	fmt.Fprintln(h.out, plan)

	if err := shutDown(h.nodes["c"]); err != nil {
		return err
	}
	if err := until(ctx, func() bool { return member(a, "c").Liveness.Dead }); err != nil {
		return err
	}
	fmt.Fprintln(h.out, "c is marked dead")
	return nil
}

// missDeletion re-creates the topic while c is down. When c returns, the catch-up gate
// keeps it from acting on its stale metadata.
func (h *host) missDeletion(ctx context.Context) error {
	a := h.nodes["a"]
	if err := a.DeleteTopic(ctx, "orders"); err != nil {
		return err
	}
	orders, err := a.CreateTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	if err != nil {
		return err
	}

	// Cut c off before it starts, so that it cannot catch up yet.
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
	// The replica on d needs a place, and c takes none until the leader has seen it recover.
	recovered := func() bool {
		c := member(h.nodes["a"], "c").Liveness
		return !c.Dead && c.Impairment == stele.NotImpaired
	}
	if err := until(ctx, recovered); err != nil {
		return err
	}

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

	if err := h.nodes["d"].Close(ctx); err != nil {
		return err
	}
	if err := h.open(ctx, "d"); err != nil {
		return err
	}
	if err := h.nodes["d"].WaitReady(ctx); !errors.As(err, &removed) {
		return fmt.Errorf("restart of d: want a RemovedError, got %v", err)
	}
	fmt.Fprintln(h.out, "d cannot return with its old directory")
	return nil
}

// shutDown has a deadline of its own. Without one, it would wait for as long as another node is down.
func shutDown(node *stele.Node) error {
	grace, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	return node.Shutdown(grace)
}
