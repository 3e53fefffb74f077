//go:build integration

package programs

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele"
)

// postponeFor exceeds the delay from which a queue moves a task to its store.
const postponeFor = 62 * time.Second

// postponedWorkload postpones each task once and then acknowledges it. The topic deletes finished
// records, so a waiting task exists only in the store.
type postponedWorkload struct {
	feed
	tasks map[string]*postponedTask
}

type postponedTask struct {
	asked      moment // when the last Receive that returned it began
	acked      moment // when the first Ack of it succeeded
	mayBeAcked bool
}

func newPostponedWorkload(r *trial) workload {
	return &postponedWorkload{feed: feed{trial: r, topic: "callbacks"}, tasks: map[string]*postponedTask{}}
}

func (w *postponedWorkload) topics() []workloadTopic {
	return []workloadTopic{{w.topic, stele.TopicConfig{Partitions: 2, Retention: stele.Retention{Bytes: 1 << 40}}}} // with a size limit, all long delays are postponed
}

func (w *postponedWorkload) prepare(ctx context.Context, n *stele.Node) error {
	_, err := n.CreateQueue(ctx, w.topic, "workers", stele.QueueConfig{Visibility: queueVisibility, DeleteFinished: true})
	return err
}

func (w *postponedWorkload) consume(c *client) {
	var q *stele.Queue
	if !c.open(func(ctx context.Context) (err error) { q, err = c.node.OpenQueue(ctx, w.topic, "workers"); return err }) {
		return
	}
	for c.sleep(time.Second) {
		asked := w.now()
		messages, err := q.Receive(c.ctx, 8)
		if c.vet(err) != nil {
			continue
		}
		for _, m := range messages {
			w.handle(c, q, m, asked)
		}
	}
}

func (w *postponedWorkload) handle(c *client, q *stele.Queue, m stele.QueueMessage, asked moment) {
	var task *postponedTask
	w.record(func() {
		if task = w.tasks[string(m.Value)]; task == nil {
			task = &postponedTask{acked: never}
			w.tasks[string(m.Value)] = task
		}
		task.asked, task.mayBeAcked = max(task.asked, asked), task.mayBeAcked || m.Attempt > 1
	})
	if m.Attempt == 1 {
		_ = c.call(func(ctx context.Context) error { return q.Nack(ctx, postponeFor, m) }, stele.ErrStaleReceipt)
	} else if c.effectOf(c.call(func(ctx context.Context) error { return q.Ack(ctx, m) }, stele.ErrStaleReceipt)) == happened {
		w.record(func() { task.acked = min(task.acked, w.now()) })
		w.completed.Add(1)
	}
}

func (w *postponedWorkload) check(ctx context.Context, n *stele.Node) error {
	q, err := n.OpenQueue(ctx, w.topic, "workers")
	if err != nil {
		return err
	}
	status, err := q.Status(ctx)
	if err != nil {
		return err
	}
	return w.inspect(func() error {
		for _, write := range w.writes {
			switch task := w.tasks[write.value]; {
			case task == nil && write.effect != happened:
			case task == nil || !task.mayBeAcked:
				return fmt.Errorf("task %v has not returned; the status is %+v", write, status)
			case write.effect == excluded:
				return fmt.Errorf("task %v was delivered", write)
			case task.asked > task.acked:
				return fmt.Errorf("task %v was delivered after its acknowledgement", write)
			}
		}
		if want := (stele.QueueStatus{Config: status.Config, Acked: int64(len(w.tasks))}); status != want {
			return fmt.Errorf("the status is %+v, want %+v", status, want)
		}
		return nil
	})
}
