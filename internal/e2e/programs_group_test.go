package e2e

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele"
)

// groupWorkload runs a member of one consumer group on every node.
//
// Property: G1, G2, G3, P10 (red: a member kept its partitions after its session expired)
type groupWorkload struct {
	feed
	history   groupHistory
	consumers map[*stele.Consumer]string // open ones, with their clients
}

type groupHistory struct {
	deliveries []groupDelivery
	commits    []*groupCommit
	offsets    []storedOffset
	owners     []map[uint32][]string // samples of the assignment
}

type groupDelivery struct {
	stele.Position
	value  string
	client string
	at     moment
}

// A groupCommit is an attempt to store next as a partition's offset.
type groupCommit struct {
	partition    uint32
	next         stele.Offset
	effect       effect
	began, ended moment
}

// A storedOffset is a partition's offset as DescribeGroup returned it.
type storedOffset struct {
	partition    uint32
	next         stele.Offset
	began, ended moment
}

// checkGroup checks that a group has consumed all of a log, with one owner for each
// partition, offsets that only rise, and no repetition of a committed record.
func checkGroup(h *groupHistory, log topicLog) error {
	for _, sample := range h.owners {
		for partition, owners := range sample {
			if len(owners) > 1 {
				return fmt.Errorf("partition %d is owned by %v", partition, owners)
			}
		}
	}
	floors := slices.Clone(h.offsets)
	for _, c := range h.commits {
		if c.effect == happened {
			floors = append(floors, storedOffset{c.partition, c.next, c.began, c.ended})
		}
	}
	floor := func(partition uint32, at moment) (next stele.Offset) {
		for _, f := range floors {
			if f.partition == partition && f.ended < at {
				next = max(next, f.next)
			}
		}
		return next
	}
	reached := map[uint32]stele.Offset{}
	for _, d := range h.deliveries {
		switch values := log[d.Partition]; {
		case int(d.Offset) >= len(values) || values[d.Offset] != d.value:
			return fmt.Errorf("delivery %+v is not in the topic", d)
		case d.Offset > reached[d.Partition]:
			return fmt.Errorf("delivery %+v skipped offset %d", d, reached[d.Partition])
		case d.Offset < floor(d.Partition, d.at):
			return fmt.Errorf("delivery %+v is below the committed offset %d", d, floor(d.Partition, d.at))
		}
		reached[d.Partition] = max(reached[d.Partition], d.Offset+1)
	}
	for _, o := range h.offsets {
		if least := floor(o.partition, o.began); o.next < least {
			return fmt.Errorf("offset %+v fell from %d", o, least)
		}
		if o.next > 0 && !slices.ContainsFunc(h.commits, func(c *groupCommit) bool {
			return c.partition == o.partition && c.next == o.next && c.effect != excluded && c.began < o.ended
		}) {
			return fmt.Errorf("offset %+v was stored by no valid commit", o)
		}
	}
	for partition, values := range log {
		if int(reached[partition]) < len(values) {
			return fmt.Errorf("partition %d was consumed to %d of %d", partition, reached[partition], len(values))
		}
	}
	return nil
}

func newGroupWorkload(r *trial) workload {
	return &groupWorkload{feed: feed{trial: r, topic: "events"}, consumers: map[*stele.Consumer]string{}}
}

func (g *groupWorkload) topics() []workloadTopic {
	return []workloadTopic{{g.topic, stele.TopicConfig{Partitions: 3}}}
}

func (c *client) consumerConfig(group, topic string) stele.ConsumerConfig {
	return stele.ConsumerConfig{
		Group: group, Topics: []string{topic}, MaxPollRecords: drawFrom(c.rng, 2, 0),
		SessionTimeout: drawFrom(c.rng, 4*time.Second, 0), RevokeTimeout: drawFrom(c.rng, 500*time.Millisecond, 0),
	}
}

func (g *groupWorkload) consume(c *client) {
	for c.sleep(2 * time.Second) {
		var consumer *stele.Consumer
		if c.call(func(ctx context.Context) (err error) {
			consumer, err = c.node.NewConsumer(ctx, c.consumerConfig("billing", g.topic))
			return err
		}) != nil {
			continue
		}
		g.record(func() { g.consumers[consumer] = c.id })
		for polls := 1 + c.rng.IntN(60); polls > 0 && c.alive() && g.poll(c, consumer); polls-- {
			if c.rng.IntN(4) == 0 {
				_ = c.call(func(ctx context.Context) error { _, err := g.describe(ctx, c.node); return err })
			}
		}
		_ = consumer.Close(c.ctx)
		g.record(func() { delete(g.consumers, consumer) })
	}
}

// poll processes and commits one batch, and reports whether the consumer is still usable.
func (g *groupWorkload) poll(c *client, consumer *stele.Consumer) bool {
	records, err := consumer.Poll(c.ctx)
	if c.vet(err) != nil {
		return false
	}
	commits := map[uint32]*groupCommit{}
	g.record(func() {
		owners := map[uint32][]string{}
		for other, id := range g.consumers {
			for _, tp := range other.Assignment() {
				owners[tp.Partition] = append(owners[tp.Partition], id)
			}
		}
		g.history.owners = append(g.history.owners, owners)
		for _, r := range records {
			at := stele.Position{Partition: r.Partition, Offset: r.Offset}
			g.history.deliveries = append(g.history.deliveries, groupDelivery{at, string(r.Value), c.id, g.now()})
			commits[r.Partition] = &groupCommit{partition: r.Partition, next: r.Offset + 1, effect: possible, ended: never}
		}
	})
	c.sleep(drawFrom(c.rng, 50*time.Millisecond, 50*time.Millisecond, 2*time.Second))
	g.record(func() {
		for _, commit := range commits {
			commit.began = g.now()
			g.history.commits = append(g.history.commits, commit)
		}
	})
	err = c.call(consumer.Commit, stele.ErrRevoked)
	e := c.effectOf(err)
	g.record(func() {
		for _, commit := range commits {
			commit.effect, commit.ended = e, g.now()
		}
	})
	if err == nil {
		g.completed.Add(1)
	}
	return err == nil || errors.Is(err, stele.ErrRevoked)
}

func (g *groupWorkload) describe(ctx context.Context, n *stele.Node) (stele.GroupInfo, error) {
	began := g.now()
	info, err := n.DescribeGroup(ctx, "billing")
	g.record(func() {
		for _, p := range info.Partitions {
			g.history.offsets = append(g.history.offsets, storedOffset{p.Partition, max(p.Offset, 0), began, g.now()})
		}
	})
	return info, err
}

func (g *groupWorkload) check(ctx context.Context, n *stele.Node) error {
	logs, err := readLogs(ctx, n, g.topic)
	if err != nil {
		return err
	}
	info, err := g.describe(ctx, n)
	if err != nil {
		return err
	}
	return g.inspect(func() error {
		return errors.Join(checkWrites(g.writes, logs[0]), checkGroup(&g.history, logs[0]), checkStable(info, logs[0]))
	})
}

// checkStable checks that every partition has an owner and is committed to its end.
func checkStable(info stele.GroupInfo, log topicLog) error {
	committed := 0
	for _, p := range info.Partitions {
		if info.Rebalancing || p.Member == 0 || int(max(p.Offset, 0)) != len(log[p.Partition]) {
			return fmt.Errorf("the group is not stable: %+v", info)
		}
		if p.Offset > 0 {
			committed++
		}
	}
	if committed != len(log) {
		return fmt.Errorf("the group covers %d of %d partitions: %+v", committed, len(log), info)
	}
	return nil
}

func (g *groupWorkload) output(context.Context, *stele.Node) (values []string, _ error) {
	g.record(func() {
		for _, d := range g.history.deliveries {
			values = append(values, d.value)
		}
	})
	return values, nil
}
