package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/suite/release"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
)

// version12 adds the state of release's version12.go.
func (w writer) version12() {
	for _, name := range []string{release.PlacedTopic, release.TimersTopic, release.ReviewsTopic} {
		must(w.node.CreateTopic(w.ctx, name, stele.TopicConfig{Partitions: 1}))
	}
	check(w.node.Attach(w.ctx, release.PlacedTopic, release.ReviewsTopic, stele.AttachConfig{Delay: release.WaitingDelay}))
	check(w.node.SetDelay(w.ctx, release.PlacedTopic, release.ReviewsTopic, release.ReviewDelay))

	store := must(kv.Open(w.ctx, w.node, release.ShopStore, kv.Config{}))
	w.commitWithRecords(store)
	w.handledJob(store)
	w.busyConsumer()
	w.pairedMove()

	check(os.WriteFile(filepath.Join(w.dir, release.Version12File), nil, 0o644))
}

func (w writer) commitWithRecords(store *kv.Store) {
	timer := func(i int, id string, after time.Duration) kv.Op {
		return kv.Schedule(schedule.Item{
			ID:     id,
			Topic:  release.TimersTopic,
			Record: release.Record(release.TimersTopic, 0, i),
			After:  after,
		})
	}
	must(store.Commit(w.ctx,
		kv.Put(release.OrderKey, []byte(release.OrderKey)),
		kv.Produce(release.PlacedTopic, release.Record(release.PlacedTopic, 0, 0)),
		timer(0, "", time.Hour),
		timer(1, release.WaitingID, year),
		timer(2, "unscheduled", time.Hour),
	))

	w.untilTrimmed(store.Topic(), func() { must(store.Put(w.ctx, release.DeletedKey, make([]byte, 1<<10))) })
	must(store.Commit(w.ctx, kv.Delete(release.DeletedKey), kv.Unschedule("unscheduled")))
}

func (w writer) handledJob(store *kv.Store) {
	q := must(w.node.CreateQueue(w.ctx, release.PlacedTopic, release.Queue, stele.QueueConfig{}))
	mail := store.Worker(func(_ context.Context, tx *kv.Tx, _ stele.QueueMessage) error {
		tx.Add(kv.Put(release.MailedKey, []byte(release.MailedKey)))
		return nil
	})

	ctx, stop := context.WithCancel(w.ctx)
	stopped := make(chan error)
	go func() {
		stopped <- q.Run(ctx, func(ctx context.Context, job stele.QueueMessage) error {
			check(mail(ctx, job))
			return queue.RetryAfter(release.SnoozeFor, errors.New(release.JobError))
		})
	}()

	await(func() bool { return must(q.Status(w.ctx)).Delayed == 1 })
	stop()
	<-stopped
}

// busyConsumer starts a consumer whose handler never returns.
func (w writer) busyConsumer() {
	c := must(w.node.NewConsumer(w.ctx, stele.ConsumerConfig{
		Group:      release.BusyGroup,
		Topics:     []string{release.PlacedTopic},
		DeadLetter: release.DeadTopic,
	}))

	begun := make(chan struct{})
	go func() {
		_ = c.Run(context.Background(), func(context.Context, stele.ConsumerRecord) error {
			close(begun)
			select {}
		})
	}()
	<-begun
}

func (w writer) pairedMove() {
	must(w.node.CreateTopic(w.ctx, release.GrownTopic, stele.TopicConfig{Partitions: 1, Replicas: 1}))
	w.produce(release.GrownTopic, 0, release.Few)

	must(w.node.SetReplicas(w.ctx, release.GrownTopic, 3))
	await(func() bool {
		replicas := must(w.node.DescribeTopic(w.ctx, release.GrownTopic)).Partitions[0].Replicas
		return len(replicas) == 3 && len(must(w.node.DescribeCluster(w.ctx)).Moves) == 0
	})
}
