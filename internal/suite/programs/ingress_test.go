//go:build integration

package programs

import (
	"context"
	"fmt"
	"path"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// ingressWorkload accepts records on every node, whether or not it is ready.
//
// Property: F1, F5
type ingressWorkload struct {
	feed
	delivered map[*write]bool // Wait returned nil
}

func newIngressWorkload(r *trial) workload {
	return &ingressWorkload{feed{trial: r, topic: "signups"}, map[*write]bool{}}
}

func (g *ingressWorkload) topics() []workloadTopic {
	return []workloadTopic{{g.topic, stele.TopicConfig{Partitions: 2}}}
}

func (g *ingressWorkload) write(c *client) {
	// A node with old metadata would address the previous trial's topic.
	if g.successor && !c.catchUp() {
		return
	}
	for c.think(writeEvery) {
		var delivery stele.Delivery
		w := g.begin(c, fmt.Sprint(c.disk), c.partition(g.topic))
		err := c.call(func(ctx context.Context) (err error) {
			delivery, err = c.node.AcceptTo(ctx, g.topic, w.partition, w.asRecord())
			return err
		})
		g.conclude(w, c.effectOf(err))
		if err != nil || c.rng.IntN(2) == 0 {
			continue
		}
		ctx, cancel := context.WithTimeout(c.ctx, time.Second)
		if c.vet(delivery.Wait(ctx)) == nil {
			g.record(func() { g.delivered[w] = true })
			g.completed.Add(1)
		}
		cancel()
	}
}

func (g *ingressWorkload) check(ctx context.Context, n *stele.Node) error {
	logs, err := readLogs(ctx, n, g.topic)
	if err != nil {
		return err
	}
	abandoned := map[string]bool{}
	for d, is := range g.p.abandoned {
		abandoned[fmt.Sprint(d)] = is
	}
	return g.inspect(func() error { return checkIngress(g.writes, g.delivered, abandoned, logs[0]) })
}

// checkIngress is checkWrites, except that an abandoned disk may lose the end of each
// partition's backlog: the records after the last that was delivered.
func checkIngress(writes []*write, delivered map[*write]bool, abandoned map[string]bool, log topicLog) error {
	positions, err := log.positions()
	if err != nil {
		return err
	}
	relaxed, passed := make([]*write, len(writes)), map[lane]bool{}
	for i := len(writes) - 1; i >= 0; i-- {
		w, l := *writes[i], lane{writes[i].writer, writes[i].partition}
		_, found := positions[w.value]
		passed[l] = passed[l] || found || delivered[writes[i]]
		if w.effect == happened && abandoned[w.writer] && !passed[l] {
			w.effect = possible
		}
		relaxed[i] = &w
	}
	return checkWrites(relaxed, log)
}

func (g *ingressWorkload) stall(ctx context.Context, i int, s stalledTarget) error {
	c, n := g.p.c, g.p.c.Node(i)
	c.Isolate(i)
	defer c.Rejoin(i)
	for _, topic := range []string{s.topic, s.other} {
		if _, err := n.Accept(ctx, topic, stele.Record{}); err != nil { // as after a failed write
			return errNotStalled
		}
	}
	s.retire()
	return nil
}

func (g *ingressWorkload) pass(ctx context.Context, i int, s stalledTarget) (untrimmed func() string, _ error) {
	// This reaches a third file of 4 MiB. Only the stalled record's and the last may stay.
	const record, total = 256 << 10, 9 << 20
	for range total / record {
		delivery, err := g.p.c.Node(i).Accept(ctx, s.other, stele.Record{Value: make([]byte, record)})
		if err != nil {
			return nil, err
		}
		if err := delivery.Wait(ctx); err != nil {
			return nil, err
		}
	}
	return func() string {
		names, err := g.p.c.Member(i).FS.List(path.Join(testcluster.Dir, "ingress"))
		names = slices.DeleteFunc(names, func(name string) bool { return path.Ext(name) != ".log" })
		if err != nil || len(names) > 2 {
			return fmt.Sprintf("the spool has the files %v (%v)", names, err)
		}
		return ""
	}, nil
}
