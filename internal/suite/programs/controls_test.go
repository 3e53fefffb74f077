//go:build integration

package programs

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/stelelog/stele"
)

// controlsWorkload snoozes and cancels the jobs of a queue in every state, and pauses the queue.
type controlsWorkload struct {
	feed
	pausing sync.Mutex // held by the one client that may pause or resume
	jobs    map[string]*controlledJob
	leaked  []string // delivered during a pause
}

type controlledJob struct {
	asked     moment // when the last poll that returned it began
	settled   moment // when an Ack or a Cancel of it first succeeded
	canceled  effect
	mayBeAck  bool
	postponed bool
}

func newControlsWorkload(r *trial) workload {
	return &controlsWorkload{feed: feed{trial: r, topic: "chores"}, jobs: map[string]*controlledJob{}}
}

func (w *controlsWorkload) topics() []workloadTopic {
	return []workloadTopic{{w.topic, stele.TopicConfig{Partitions: 2, Retention: stele.Retention{Bytes: 1 << 40}}}} // with a size limit, all long delays are postponed
}

func (w *controlsWorkload) prepare(ctx context.Context, n *stele.Node) error {
	_, err := n.CreateQueue(ctx, w.topic, "workers", stele.QueueConfig{Visibility: queueVisibility, DeleteFinished: true})
	return err
}

// note changes the history of a job.
func (w *controlsWorkload) note(value []byte, change func(*controlledJob)) {
	w.record(func() {
		if w.jobs[string(value)] == nil {
			w.jobs[string(value)] = &controlledJob{settled: never, canceled: excluded}
		}
		change(w.jobs[string(value)])
	})
}

func (w *controlsWorkload) consume(c *client) {
	var q *stele.Queue
	if !c.catchUp() || !c.open(func(ctx context.Context) (err error) { q, err = c.node.OpenQueue(ctx, w.topic, "workers"); return err }) {
		return
	}
	for c.sleep(time.Second) {
		switch roll := c.rng.IntN(16); {
		case roll == 0 && w.pausing.TryLock(): // it also ends a pause that another client has left
			w.pause(c, q)
			w.pausing.Unlock()
		case roll == 1:
			w.cancelListed(c, q, drawFrom(c.rng, stele.JobWaiting, stele.JobDelayed))
		default:
			for _, m := range w.poll(c, q) {
				w.handle(c, q, m)
			}
		}
	}
}

func (w *controlsWorkload) poll(c *client, q *stele.Queue) (messages []stele.QueueMessage) {
	asked := w.now()
	_ = c.call(func(ctx context.Context) (err error) {
		messages, err = q.ReceiveWithin(ctx, 16, drawFrom(c.rng, 0, time.Second))
		return err
	})
	for _, m := range messages {
		w.note(m.Value, func(j *controlledJob) { j.asked = max(j.asked, asked) })
	}
	return messages
}

func (w *controlsWorkload) pause(c *client, q *stele.Queue) {
	if w.writing.Err() == nil && c.effectOf(c.call(q.Pause)) == happened && c.sleep(time.Second) {
		if messages := w.poll(c, q); len(messages) > 0 {
			_ = c.call(func(ctx context.Context) error {
				status, err := q.Status(ctx)
				if status.Paused { // otherwise an earlier Resume has arrived late
					w.record(func() { w.leaked = append(w.leaked, string(messages[0].Value)) })
				}
				return err
			})
		}
	}
	_ = c.call(q.Resume)
}

func (w *controlsWorkload) handle(c *client, q *stele.Queue, m stele.QueueMessage) {
	switch roll := c.rng.IntN(8); roll {
	case 0:
		w.cancel(c, q, m.Value, m.Partition, m.Offset)
	case 1, 2:
		delay := time.Second
		w.note(m.Value, func(j *controlledJob) {
			if roll == 1 && !j.postponed {
				delay, j.postponed = postponeFor, true
			}
		})
		_ = c.call(func(ctx context.Context) error { return q.Snooze(ctx, delay, m) }, stele.ErrStaleReceipt)
	default:
		w.note(m.Value, func(j *controlledJob) { j.mayBeAck = true })
		if c.effectOf(c.call(func(ctx context.Context) error { return q.AckReceipts(ctx, m.Receipt) }, stele.ErrStaleReceipt)) == happened {
			w.note(m.Value, func(j *controlledJob) { j.settled = min(j.settled, w.now()) })
			w.completed.Add(1)
		}
	}
}

func (w *controlsWorkload) cancelListed(c *client, q *stele.Queue, state stele.JobState) {
	var found *stele.QueueJob
	_ = c.call(func(ctx context.Context) error {
		for job, err := range q.Jobs(ctx, state) {
			if err != nil {
				return err
			}
			found = &job
			if c.rng.IntN(3) == 0 {
				break
			}
		}
		return nil
	})
	if found != nil && found.Value != nil {
		w.cancel(c, q, found.Value, found.Partition, found.Offset)
	}
}

func (w *controlsWorkload) cancel(c *client, q *stele.Queue, value []byte, partition uint32, offset stele.Offset) {
	var won bool
	err := c.call(func(ctx context.Context) (err error) { won, err = q.Cancel(ctx, partition, offset); return err })
	result := c.effectOf(err)
	w.note(value, func(j *controlledJob) {
		switch {
		case result == happened && won:
			j.canceled, j.settled = happened, min(j.settled, w.now())
		case result == possible && j.canceled == excluded:
			j.canceled = possible
		}
	})
}

func (w *controlsWorkload) check(ctx context.Context, n *stele.Node) error {
	q, err := n.OpenQueue(ctx, w.topic, "workers")
	if err != nil {
		return err
	}
	status, err := q.Status(ctx)
	if err != nil {
		return err
	}
	return w.inspect(func() error {
		if len(w.leaked) > 0 {
			return fmt.Errorf("jobs %q were leased during a pause", w.leaked)
		}
		canceled := map[effect]int64{}
		for _, write := range w.writes {
			switch job := w.jobs[write.value]; {
			case job == nil && write.effect != happened:
			case job == nil || !job.mayBeAck && job.canceled == excluded:
				return fmt.Errorf("job %v was not settled; the status is %+v", write, status)
			case job.asked > job.settled:
				return fmt.Errorf("job %v was delivered after it was settled: %+v", write, job)
			default:
				canceled[job.canceled]++
			}
		}
		count := min(max(status.Canceled, canceled[happened]), canceled[happened]+canceled[possible])
		if want := (stele.QueueStatus{Config: status.Config, OldestAge: status.OldestAge, Acked: int64(len(w.jobs)) - count, Canceled: count}); status != want {
			return fmt.Errorf("the status is %+v, want %+v", status, want)
		}
		return nil
	})
}
