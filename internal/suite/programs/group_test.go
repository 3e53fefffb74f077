//go:build integration

package programs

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
// Property: G1, G2, G3, P10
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
	polled       moment // after the delivery of the records
	began, ended moment
	revoked      bool // it failed with ErrRevoked
	timely       bool // neither SessionTimeout nor RevokeTimeout can have passed
}

// fenced reports whether c's grant ended before c took effect: its records were
// delivered again.
func (h *groupHistory) fenced(c *groupCommit) bool {
	return slices.ContainsFunc(h.deliveries, func(d groupDelivery) bool {
		return d.at > c.polled && d.Partition == c.partition && d.Offset < c.next
	})
}

// checkCommits checks that no commit succeeded under an ended grant, and that only a
// timeout, never a rebalance alone, made one fail.
func checkCommits(h *groupHistory) error {
	for _, c := range h.commits {
		if c.revoked && c.timely {
			return fmt.Errorf("commit %+v failed before any timeout", *c)
		}
		if c.effect == happened && h.fenced(c) {
			return fmt.Errorf("commit %+v succeeded under an ended grant", *c)
		}
	}
	return nil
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
			return c.partition == o.partition && c.next == o.next && c.effect != excluded && c.began < o.ended && !h.fenced(c)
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
		SessionTimeout: drawFrom[time.Duration](c.rng, 4, 4, 10, 30) * time.Second, RevokeTimeout: drawFrom(c.rng, 500*time.Millisecond, 30*time.Second),
	}
}

func (g *groupWorkload) consume(c *client) {
	for c.sleep(2 * time.Second) {
		var consumer *stele.Consumer
		cfg, joined := c.consumerConfig("billing", g.topic), time.Now()
		if c.call(func(ctx context.Context) (err error) {
			consumer, err = c.node.NewConsumer(ctx, cfg)
			return err
		}) != nil {
			continue
		}
		g.record(func() { g.consumers[consumer] = c.id })
		for polls := 1 + c.rng.IntN(drawFrom(c.rng, 6, 60)); polls > 0 && c.alive() && g.poll(c, consumer, cfg, joined); polls-- {
			if c.rng.IntN(4) == 0 {
				_ = c.call(func(ctx context.Context) error { _, err := g.describe(ctx, c.node); return err })
			}
		}
		_ = consumer.Close(c.ctx)
		g.record(func() { delete(g.consumers, consumer) })
	}
}

// poll processes and commits one batch, and reports whether the consumer is still usable.
func (g *groupWorkload) poll(c *client, consumer *stele.Consumer, cfg stele.ConsumerConfig, joined time.Time) bool {
	records, err := consumer.Poll(c.ctx)
	if c.vet(err) != nil {
		return false
	}
	commits, polled := map[uint32]*groupCommit{}, time.Now()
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
			commits[r.Partition] = &groupCommit{partition: r.Partition, next: r.Offset + 1, effect: possible, polled: g.now(), ended: never}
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
	e, revoked := c.effectOf(err), errors.Is(err, stele.ErrRevoked)
	timely := c.alive() && time.Since(joined) < cfg.SessionTimeout && time.Since(polled) < cfg.RevokeTimeout
	g.record(func() {
		for _, commit := range commits {
			commit.effect, commit.ended, commit.revoked, commit.timely = e, g.now(), revoked, timely
		}
	})
	if err == nil {
		g.completed.Add(1)
	}
	return err == nil || revoked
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
	t, err := n.DescribeTopic(ctx, g.topic)
	if err != nil {
		return err
	}
	return g.inspect(func() error {
		return errors.Join(
			checkWrites(g.writes, logs[0]), checkGroup(&g.history, logs[0]), checkCommits(&g.history),
			checkStable(info, logs[0]), checkBalanced(info, len(t.Partitions)),
		)
	})
}

// checkBalanced checks that all partitions, even empty ones, are spread evenly over the
// members.
func checkBalanced(info stele.GroupInfo, partitions int) error {
	shares := map[uint64]int{}
	for _, p := range info.Partitions {
		shares[p.Member]++
	}
	for _, m := range info.Members {
		least := partitions / len(info.Members)
		if len(info.Partitions) != partitions || shares[m.ID] < least || shares[m.ID] > least+1 {
			return fmt.Errorf("%d partitions are not spread evenly: %+v", partitions, info)
		}
	}
	return nil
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
