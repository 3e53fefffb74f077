package bank

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// Books is all that a cluster stores of a bank.
type Books struct {
	Keys      map[string]kv.Entry
	Logs      map[stele.TopicPartition][]string // the values, by offset
	Scheduler schedule.Status
}

// Handled returns how often a handler has committed for a value of a topic.
func (b *Books) Handled(topic, id string) int { return number(b.Keys[handledKey(topic, id)]) }

// Read returns the books. It fails while a timer, a delivery or a handler is still to come, so whatever they
// lack is lost.
func (b *Bank) Read(ctx context.Context) (*Books, error) {
	before, err := b.store.Revision(ctx)
	if err != nil {
		return nil, err
	}

	books := &Books{Keys: map[string]kv.Entry{}, Logs: map[stele.TopicPartition][]string{}}
	if books.Scheduler, err = b.store.Scheduler().Status(ctx); err != nil {
		return nil, err
	}
	if s := books.Scheduler; s.Waiting+s.Due > 0 {
		return nil, fmt.Errorf("the scheduler is busy: %+v", s)
	}

	if err := b.checkIdle(ctx); err != nil {
		return nil, err
	}
	if err := b.readInto(ctx, books); err != nil {
		return nil, err
	}

	// A commit with an unknown outcome can arrive late.
	after, err := b.store.Revision(ctx)
	if err == nil && after != before {
		err = errors.New("the store has changed meanwhile")
	}
	return books, err
}

// checkIdle fails unless each job and record is acknowledged.
func (b *Bank) checkIdle(ctx context.Context) error {
	queue, err := b.queue.Status(ctx)
	if err != nil {
		return err
	}
	if queue.Depth > 0 {
		return fmt.Errorf("the queue is busy: %+v", queue)
	}

	for _, topic := range []string{Events, Timers} {
		group, err := b.node.DescribeGroup(ctx, topic)
		if err != nil {
			return err
		}
		for _, p := range group.Partitions {
			// The lag would be 0 for a partition that is unavailable.
			if p.End == stele.NoOffset || max(p.Offset, 0) < p.End {
				return fmt.Errorf("the group is busy: %+v", p)
			}
		}
	}
	return nil
}

func (b *Bank) readInto(ctx context.Context, books *Books) error {
	for _, topic := range []string{Events, Jobs, Timers} {
		records, err := testcluster.ReadTopic(ctx, b.node, topic)
		if err != nil {
			return err
		}
		for _, r := range records {
			at := stele.TopicPartition{Topic: topic, Partition: r.Partition}
			books.Logs[at] = append(books.Logs[at], string(r.Value))
		}
	}

	for e, err := range b.store.All(ctx, "") {
		if err != nil {
			return err
		}
		books.Keys[e.Key] = e
	}
	return nil
}
