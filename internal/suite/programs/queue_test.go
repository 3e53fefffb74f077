//go:build integration

package programs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

const (
	queueVisibility = 2 * time.Second
	queueAttempts   = 3
	// heldTask is the first task. It stays leased throughout and must block no other.
	heldTask = "held"
)

// queueWorkload runs a worker of one queue on every node.
//
// Property: Q1, Q2, Q3, Q4
type queueWorkload struct {
	feed
	leases map[string][]testcluster.Lease // by task
	held   heldQueue
}

func newQueueWorkload(r *trial) workload {
	return &queueWorkload{feed: feed{trial: r, topic: "tasks"}, leases: map[string][]testcluster.Lease{}, held: heldQueue{trial: r}}
}

func (w *queueWorkload) topics() []workloadTopic {
	return []workloadTopic{{w.topic, stele.TopicConfig{Partitions: 2}}, {name: "failed-tasks"}, {name: heldTopic}}
}

func (w *queueWorkload) prepare(ctx context.Context, n *stele.Node) error {
	cfg := stele.QueueConfig{Visibility: queueVisibility, MaxAttempts: queueAttempts, DeadLetter: "failed-tasks"}
	q, err := n.CreateQueue(ctx, w.topic, "workers", cfg)
	if err != nil {
		return err
	}
	producer, err := n.NewProducer(stele.ProducerConfig{})
	if err != nil {
		return err
	}
	defer producer.Close(ctx)
	if err := w.held.prepare(ctx, n, producer); err != nil {
		return err
	}
	w.writes = []*write{{value: heldTask, effect: happened}}
	err = producer.ProduceIf(ctx, stele.TopicPartition{Topic: w.topic}, 0, w.writes[0].asRecord())
	if _, exists := errors.AsType[*stele.ConflictError](err); exists {
		err = q.Replay(ctx, stele.FromStart()) // ends the lease of an earlier attempt
	}
	if err != nil {
		return err
	}
	messages, err := q.Receive(ctx, 1)
	if err != nil {
		return err
	}
	return q.Extend(ctx, 24*time.Hour, messages...)
}

func (w *queueWorkload) consume(c *client) {
	var q *stele.Queue
	for c.sleep(time.Second) {
		if q == nil {
			_ = c.call(func(ctx context.Context) (err error) { q, err = c.node.OpenQueue(ctx, w.topic, "workers"); return err })
			continue
		}
		if c.rng.IntN(8) == 0 && w.writing.Err() == nil {
			_ = c.call(func(ctx context.Context) error { return w.held.take(ctx, c) })
		}
		asked := time.Now()
		messages, err := q.Receive(c.ctx, 1+c.rng.IntN(8))
		if c.vet(err) != nil {
			continue
		}
		lease := w.handle(c, q, messages, testcluster.Lease{Asked: asked, Received: time.Now()})
		w.record(func() {
			for _, m := range messages {
				lease.Attempt = m.Attempt
				w.leases[string(m.Value)] = append(w.leases[string(m.Value)], lease)
			}
		})
	}
}

// handle treats messages in a random way and completes their lease's history.
func (w *queueWorkload) handle(c *client, q *stele.Queue, messages []stele.QueueMessage, l testcluster.Lease) testcluster.Lease {
	call := func(f func(context.Context) error) error { return c.call(f, stele.ErrStaleReceipt) }
	extend := func(d time.Duration) {
		began := time.Now()
		if call(func(ctx context.Context) error { return q.Extend(ctx, d, messages...) }) == nil {
			l.HeldUntil = began.Add(d - time.Millisecond)
		}
	}
	if c.rng.IntN(8) == 0 {
		c.sleep(2 * queueVisibility)
	}
	switch c.rng.IntN(10) {
	case 0:
		_ = call(func(ctx context.Context) error { return q.Reject(ctx, messages...) })
	case 1:
		_ = call(func(ctx context.Context) error {
			l.Stopping = l.Stopping || testcluster.IsStopping(c.node)
			return q.Nack(ctx, time.Second, messages...)
		})
	case 2:
		extend(2 * queueVisibility)
	default:
		err := call(func(ctx context.Context) error { return q.Ack(ctx, messages...) })
		if err == nil {
			l.Settled, l.Acked = time.Now(), time.Since(l.Asked) < queueVisibility-time.Millisecond
			w.completed.Add(1)
		}
		l.MayBeAck = c.effectOf(err) != excluded || len(messages) > 1 && errors.Is(err, stele.ErrStaleReceipt)
	}
	return l
}

func (w *queueWorkload) check(ctx context.Context, n *stele.Node) error {
	if err := w.held.check(ctx, n); err != nil {
		return err
	}
	q, err := n.OpenQueue(ctx, w.topic, "workers")
	if err != nil {
		return err
	}
	status, err := q.Status(ctx)
	if err != nil {
		return err
	}
	logs, err := readLogs(ctx, n, w.topic, "failed-tasks")
	if err != nil {
		return err
	}
	return w.inspect(func() error {
		return errors.Join(checkWrites(w.writes, logs[0]), checkQueue(w.leases, logs[0], logs[1][0], status))
	})
}

// checkQueue checks that a queue has settled each task once and counted it.
func checkQueue(leases map[string][]testcluster.Lease, log topicLog, deadLetters []string, s stele.QueueStatus) error {
	tasks, err := log.positions()
	if err != nil {
		return err
	}
	dead := map[string]int{}
	for _, task := range deadLetters {
		dead[task]++
	}
	for _, task := range slices.AppendSeq(slices.Clone(deadLetters), maps.Keys(leases)) {
		if _, ok := tasks[task]; !ok {
			return fmt.Errorf("task %q is not in the topic", task)
		}
	}
	for task := range tasks {
		if task == heldTask {
			continue
		}
		if err := testcluster.CheckLeases(leases[task], dead[task], queueAttempts); err != nil {
			return fmt.Errorf("task %q %w", task, err)
		}
	}
	if len(leases[heldTask])+dead[heldTask] > 0 {
		return fmt.Errorf("the held task lost its lease: %+v", leases[heldTask])
	}
	want := stele.QueueStatus{
		Config: s.Config, OldestAge: s.OldestAge, Depth: 1, Leased: 1,
		Acked: int64(len(tasks) - len(dead) - 1), DeadLettered: int64(len(dead)),
	}
	if s != want {
		return fmt.Errorf("the status is %+v, want %+v", s, want)
	}
	return nil
}

func (w *queueWorkload) output(ctx context.Context, n *stele.Node) (values []string, _ error) {
	logs, err := readLogs(ctx, n, "failed-tasks")
	if err != nil {
		return nil, err
	}
	w.record(func() { values = slices.AppendSeq(logs[0][0], maps.Keys(w.leases)) })
	return values, nil
}
