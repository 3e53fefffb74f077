//go:build integration

package release

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
)

// checkVersion12 checks the state of version12.go, if the fixture in dir has it, and leaves it unchanged.
func checkVersion12(ctx context.Context, t *testing.T, node *stele.Node, dir string) {
	if !has(dir, Version12File) {
		return
	}

	store, err := kv.Open(ctx, node, ShopStore, kv.Config{})
	require.NoError(t, err)
	var values []string
	for entry, err := range store.All(ctx, "") {
		require.NoError(t, err)
		values = append(values, string(entry.Value))
	}
	require.Equal(t, []string{MailedKey, OrderKey}, values)
	require.Equal(t, span(PlacedTopic, 0, 0, 1), readAll(ctx, t, node, PlacedTopic)[0], "the commit's record is there once")

	eventually(t, "the due timer is delivered", func() bool {
		status, err := store.Scheduler().Status(ctx)
		return err == nil && status.Waiting == 1 && len(scan(ctx, t, node, TimersTopic)) > 0
	})
	require.Equal(t, span(TimersTopic, 0, 0, 1), readAll(ctx, t, node, TimersTopic)[0])
	timer, ok, err := store.Scheduler().Get(ctx, WaitingID)
	require.NoError(t, err)
	require.True(t, ok)
	require.Equal(t, Record(TimersTopic, 0, 1), local(timer.Record))

	q, err := node.OpenQueue(ctx, PlacedTopic, Queue)
	require.NoError(t, err)
	var failures []string
	for job, err := range q.Jobs(ctx, queue.JobDelayed) {
		require.NoError(t, err)
		failures = append(failures, job.Error)
	}
	require.Equal(t, []string{JobError}, failures)

	attachments, err := node.ListAttachments(ctx, PlacedTopic)
	require.NoError(t, err)
	require.Len(t, attachments, 1)
	require.Equal(t, ReviewDelay, attachments[0].Delay)
	require.Empty(t, readAll(ctx, t, node, ReviewsTopic))

	checkOffsets(ctx, t, node, BusyGroup, 0)
	require.Equal(t, span(GrownTopic, 0, 0, Few), readAll(ctx, t, node, GrownTopic)[0])
}

// checkGrown checks the replicas of GrownTopic, if the fixture in dir has it. A restore places them anew.
func checkGrown(ctx context.Context, t *testing.T, node *stele.Node, dir string) {
	if !has(dir, Version12File) {
		return
	}

	topic, err := node.DescribeTopic(ctx, GrownTopic)
	require.NoError(t, err)
	require.Len(t, topic.Partitions[0].Replicas, 3)
}

// resumeVersion12 finishes the job and the interrupted record of version12.go, if the fixture in dir has them.
func resumeVersion12(ctx context.Context, t *testing.T, node *stele.Node, dir string) {
	if !has(dir, Version12File) {
		return
	}

	q, err := node.OpenQueue(ctx, PlacedTopic, Queue)
	require.NoError(t, err)
	retried, err := q.RetryNow(ctx, nil)
	require.NoError(t, err)
	require.Equal(t, 1, retried)
	jobs, err := q.Receive(ctx, Few)
	require.NoError(t, err)
	require.Len(t, jobs, 1)

	store, err := kv.Open(ctx, node, ShopStore, kv.Config{})
	require.NoError(t, err)
	mail := store.Worker(func(context.Context, *kv.Tx, stele.QueueMessage) error {
		t.Error("the store has forgotten that it handled the job")
		return nil
	})
	require.NoError(t, mail(ctx, jobs[0]))
	require.NoError(t, q.Ack(ctx, jobs...))

	c, err := node.NewConsumer(ctx, stele.ConsumerConfig{Group: BusyGroup, Topics: []string{PlacedTopic}})
	require.NoError(t, err)
	records, err := c.Poll(ctx)
	require.NoError(t, err)
	require.Equal(t, Record(PlacedTopic, 0, 0), local(records[0].Record))
	require.NoError(t, c.Close(ctx))
}
