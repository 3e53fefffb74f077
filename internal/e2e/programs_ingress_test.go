package e2e

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// ingressWorkload accepts records on every node, whether or not it is ready.
//
// Property: F1, F5 (red: the relay admitted repeated batches; frames were not synced)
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

func (g *ingressWorkload) stall(ctx context.Context, i int, topic string, retire func()) error {
	c, n := g.p.c, g.p.c.Node(i)
	c.Isolate(i)
	_, err := n.Accept(ctx, topic, stele.Record{})
	if err != nil { // as after a failed write
		c.Rejoin(i)
		return errNotStalled
	}
	retire()
	c.Rejoin(i)
	delivery, err := n.Accept(ctx, passingTopic, stele.Record{})
	if err != nil {
		return err
	}
	return delivery.Wait(ctx)
}

// A staller is a workload whose feature stores records first and delivers them later.
type staller interface {
	// stall stores one record for topic through member i, calling retire before it can
	// be delivered. It then delivers one to passingTopic.
	stall(ctx context.Context, i int, topic string, retire func()) error
}

const passingTopic = "passing"

var errNotStalled = errors.New("no record was stored")

func (p *program) stallers() (all []staller) {
	for _, r := range p.running() {
		if s, ok := r.workload.(staller); ok {
			all = append(all, s)
		}
	}
	return all
}

// stallTarget checks that a record for a topic in its deletion grace period blocks no
// other topic, and arrives once the topic is back.
//
// Property: F4, X6 (red: records for a topic in its grace period were discarded)
func (p *program) stallTarget() {
	if !p.settles() {
		return
	}
	i := p.helper(-1)
	other, topic := p.c.Node(p.helper(i)), fmt.Sprint("stalled-", len(p.script))
	p.note("    %s, written at %s", topic, p.name(i))
	for _, name := range []string{passingTopic, topic} {
		p.insist(name+" exists", func(ctx context.Context, n *stele.Node) error {
			if _, err := n.CreateTopic(ctx, name, stele.TopicConfig{}); err != nil && !errors.Is(err, stele.ErrTopicExists) {
				return err
			}
			_, err := p.c.Node(i).DescribeTopic(ctx, name)
			return err
		})
	}
	ctx, cancel := context.WithTimeout(p.c.T.Context(), 3*time.Minute)
	defer cancel()
	var retired error
	err := drawFrom(p.rng, p.stallers()...).stall(ctx, i, topic, func() {
		ctx, cancel := context.WithTimeout(ctx, callWithin)
		defer cancel()
		retired = other.DeleteTopic(ctx, topic, stele.WithGrace(9*365*24*time.Hour)) // outlasts clock jumps
	})
	if errors.Is(err, errNotStalled) {
		return
	}
	require.NoError(p.c.T, err, "seed %d", p.seed)
	p.outcome("DeleteTopic", retired)
	p.insist("the stalled record arrives", func(ctx context.Context, n *stele.Node) error {
		_, undelete := n.UndeleteTopic(ctx, topic) // fails if the topic is active
		records, err := readTopic(ctx, n, topic)
		if len(records) != 1 {
			return errors.Join(fmt.Errorf("%d records", len(records)), undelete, err)
		}
		return nil
	})
}
