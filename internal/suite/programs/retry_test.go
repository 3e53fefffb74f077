//go:build integration

package programs

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/queue"
)

// retryWorkload runs a group whose handler fails, and moves it to the start while it runs.
// Workers that are often drained handle the same records as a queue.
type retryWorkload struct {
	feed
	handled map[string]moment // when each value was last processed
	failed  map[string]bool
	worked  map[string]bool
	seeks   int
	sought  moment // when the last seek that succeeded began
}

const retryLetters = "charges-failed"

func newRetryWorkload(r *trial) workload {
	return &retryWorkload{feed: feed{trial: r, topic: "charges"}, handled: map[string]moment{}, failed: map[string]bool{}, worked: map[string]bool{}}
}

func (g *retryWorkload) topics() []workloadTopic {
	return []workloadTopic{{g.topic, stele.TopicConfig{Partitions: 2}}, {retryLetters, stele.TopicConfig{}}}
}

// A tenth of the values always fail, and another tenth fail once.
func alwaysFails(value string) bool { return crc32.ChecksumIEEE([]byte(value))%10 == 0 }
func failsOnce(value string) bool   { return crc32.ChecksumIEEE([]byte(value))%10 == 1 }

func (g *retryWorkload) handle(_ context.Context, r stele.ConsumerRecord) (err error) {
	g.record(func() {
		if v := string(r.Value); alwaysFails(v) || failsOnce(v) && !g.failed[v] {
			g.failed[v], err = true, errors.New("declined")
		} else {
			g.handled[v] = g.now()
			g.completed.Add(1)
		}
	})
	return err
}

func (g *retryWorkload) prepare(ctx context.Context, n *stele.Node) error {
	_, err := n.CreateQueue(ctx, g.topic, "receipts", stele.QueueConfig{Visibility: 5 * time.Second})
	return err
}

// work runs the queue's workers until ctx ends.
func (g *retryWorkload) work(ctx context.Context, c *client, q *stele.Queue) {
	c.vet(q.Work(ctx, queue.WorkConfig{Workers: 4, Drain: time.Second}, func(ctx context.Context, m stele.QueueMessage) error {
		time.Sleep(20 * time.Millisecond)
		g.record(func() { g.worked[string(m.Value)] = g.worked[string(m.Value)] || ctx.Err() == nil })
		return ctx.Err()
	}))
}

func (g *retryWorkload) consume(c *client) {
	var q *stele.Queue
	if !c.open(func(ctx context.Context) (err error) { q, err = c.node.OpenQueue(ctx, g.topic, "receipts"); return err }) {
		return
	}
	for c.sleep(2 * time.Second) {
		var consumer *stele.Consumer
		cfg := c.consumerConfig("charging", g.topic)
		cfg.DeadLetter, cfg.MaxAttempts, cfg.RetryDelay, cfg.Concurrency = retryLetters, 2, 20*time.Millisecond, drawFrom(c.rng, 1, 3)
		cfg.ResumeOnRevoke = true
		if c.call(func(ctx context.Context) (err error) {
			consumer, err = c.node.NewConsumer(ctx, cfg)
			return err
		}) != nil {
			continue
		}
		if owned := consumer.Assignment(); len(owned) > 0 && c.rng.IntN(4) == 0 {
			c.vet(consumer.Pause(owned[0])) // until it moves, or the consumer closes
		}
		ctx, cancel := context.WithTimeout(c.ctx, drawFrom(c.rng, 5*time.Second, time.Minute))
		var workers sync.WaitGroup
		workers.Go(func() { g.work(ctx, c, q) })
		c.vet(consumer.Run(ctx, g.handle))
		cancel()
		workers.Wait()
		if c.rng.IntN(8) == 0 {
			g.seek(c)
		}
		_ = consumer.Close(c.ctx)
	}
}

func (g *retryWorkload) seek(c *client) {
	var began moment
	g.record(func() {
		g.seeks++
		if g.seeks <= 2 {
			began = g.now()
		}
	})
	if began == 0 {
		return
	}
	err := c.call(func(ctx context.Context) error { return c.node.SeekGroup(ctx, "charging", g.topic, stele.FromStart()) })
	if c.effectOf(err) == happened {
		g.record(func() { g.sought = max(g.sought, began) })
	}
}

// check requires that exactly the records that always fail are dead letters, and that all others
// were processed since the last seek.
func (g *retryWorkload) check(ctx context.Context, n *stele.Node) error {
	logs, err := readLogs(ctx, n, g.topic, retryLetters)
	if err != nil {
		return err
	}
	return g.inspect(func() error {
		letters := logs[1][0]
		if i := slices.IndexFunc(letters, func(v string) bool { return !alwaysFails(v) }); i >= 0 {
			return fmt.Errorf("%q was dead-lettered", letters[i])
		}
		for _, values := range logs[0] {
			for _, v := range values {
				if !g.worked[v] {
					return fmt.Errorf("no worker has finished %q", v)
				} else if alwaysFails(v) && !slices.Contains(letters, v) {
					return fmt.Errorf("%q has no dead letter", v)
				} else if !alwaysFails(v) && g.handled[v] <= g.sought {
					return fmt.Errorf("%q was last processed at %d, and the group was moved at %d", v, g.handled[v], g.sought)
				}
			}
		}
		return checkWrites(g.writes, logs[0])
	})
}
