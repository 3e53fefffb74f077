//go:build integration

package release

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/state"
	"github.com/stelelog/stele/topic/topictest"
)

func TestReleasedBackupsOfVersion5Restore(t *testing.T) {
	for _, release := range releasesSince(t, "6f787a1") {
		t.Run(release, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				dir := unpack(t, "testdata/"+release+".zip", "closed")
				node := topictest.Start(t, 1).Node(0)
				_, err := backup.Restore(ctx, node, backup.RestoreConfig{}, readBackups(t, dir, WholeBackup, WholeIncrement)...)
				require.NoError(t, err)
				checkMessageIDs(ctx, t, node)
				checkRestoredVersion5(ctx, t, node)
			})
		})
	}
}

// checkRestoredVersion5 checks a cluster that was restored with all topics, and finishes the jobs of JobsTopic.
func checkRestoredVersion5(ctx context.Context, t *testing.T, node *stele.Node) {
	checkVersion5(ctx, t, node)
	resumeJobs(ctx, t, node)
	committedByKafka(t, ServeKafka(ctx, node))

	// Leased jobs are waiting again.
	q, err := node.OpenQueue(ctx, TasksTopic, Queue)
	require.NoError(t, err)
	status, err := q.Status(ctx)
	require.NoError(t, err)
	require.Equal(t, []int64{5, 0, 2, 1}, []int64{status.Depth, status.Leased, status.Acked, status.DeadLettered})
	eventually(t, "the delayed child is served", func() bool { return len(scan(ctx, t, node, DueTopic)) >= Few-1 })
	require.Equal(t, span(ParentTopic, 0, 1, Few), readAll(ctx, t, node, DueTopic)[0])
	require.Empty(t, readAll(ctx, t, node, WaitingTopic))
}

// resumeVersion5 checks what only a data directory has, and finishes it.
func resumeVersion5(ctx context.Context, t *testing.T, node *stele.Node) {
	k := ServeKafka(ctx, node)
	heartbeat := &kmsg.HeartbeatRequest{Version: 1, Group: KafkaGroup}
	_, err := fmt.Sscan(committedByKafka(t, k), &heartbeat.Generation, &heartbeat.MemberID)
	require.NoError(t, err)
	response, err := k.Call(heartbeat)
	require.NoError(t, err)
	require.Zero(t, response.(*kmsg.HeartbeatResponse).ErrorCode, "the member is still known")

	var large []stele.Record
	for offset := range Large {
		large = append(large, LargeRecord(offset))
	}
	require.Equal(t, large, readAll(ctx, t, node, LargeTopic)[0])

	require.Equal(t, span(HeldTopic, 0, 0, Few), readAll(ctx, t, node, HeldTopic)[0])
	eventually(t, "the hold expires", func() bool { return node.DeleteRecords(ctx, stele.TopicPartition{Topic: HeldTopic}, Few) == nil })
	eventually(t, "the move ends", func() bool {
		c, err := node.DescribeCluster(ctx)
		return err == nil && len(c.Moves) == 0
	})
	resumeJobs(ctx, t, node)
}

func eventually(t *testing.T, what string, f func() bool) {
	t.Helper()
	require.True(t, virtual.Until(2*time.Minute, time.Second, f), what)
}

// committedByKafka checks the offset of KafkaGroup, and returns its metadata.
func committedByKafka(t *testing.T, k Kafka) string {
	var got *kmsg.OffsetFetchResponse
	eventually(t, "the group has a coordinator", func() bool {
		response, err := k.Call(&kmsg.OffsetFetchRequest{Version: 5, Group: KafkaGroup, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: PaymentsTopic, Partitions: []int32{0}}}})
		require.NoError(t, err)
		got = response.(*kmsg.OffsetFetchResponse)
		return got.ErrorCode == 0
	})
	p := got.Topics[0].Partitions[0]
	require.EqualValues(t, 1, p.Offset)
	require.NotEmpty(t, *p.Metadata)
	return *p.Metadata
}

// resumeJobs finishes the two jobs of JobsTopic.
func resumeJobs(ctx context.Context, t *testing.T, node *stele.Node) {
	q, err := node.OpenQueue(ctx, JobsTopic, Queue)
	require.NoError(t, err)
	redriven, err := q.Redrive(ctx)
	require.NoError(t, err)
	require.Zero(t, redriven)
	require.Contains(t, readAll(ctx, t, node, FailedTopic)[0][0].Headers, stele.Header{Key: "stele-error", Value: []byte(JobError)})

	values := map[int]string{} // by attempt
	for len(values) < 2 {
		messages, err := q.Receive(ctx, Few)
		require.NoError(t, err)
		for _, m := range messages {
			values[m.Attempt] = string(m.Key)
		}
		require.NoError(t, q.Ack(ctx, messages...))
	}
	require.Equal(t, map[int]string{1: string(Record(JobsTopic, 0, 1).Key), 2: string(Record(JobsTopic, 0, 0).Key)}, values)
	status, err := q.Status(ctx)
	require.NoError(t, err)
	require.Equal(t, stele.QueueStatus{Config: JobsConfig, Acked: 3, DeadLettered: 1}, status)
}

// checkVersion5 checks the state that a data directory and its backup share, and leaves it unchanged.
func checkVersion5(ctx context.Context, t *testing.T, node *stele.Node) {
	info, err := node.DescribeTopic(ctx, UpdatedTopic)
	require.NoError(t, err)
	want := info.Config
	Update(&want)
	require.Equal(t, want, info.Config)

	info, err = node.DescribeTopic(ctx, PaymentsTopic)
	require.NoError(t, err)
	require.Equal(t, 30*24*time.Hour, info.Config.DeduplicationWindow)
	payments := span(PaymentsTopic, 0, 0, Few)
	for i, r := range payments {
		payments[i].Headers = append(r.Headers, stele.Header{Key: "stele-message-id", Value: r.Key})
	}
	require.Equal(t, payments, readAll(ctx, t, node, PaymentsTopic)[0])

	var journal, commands Journal
	replica, err := state.Open(ctx, node, Store, &journal, state.Config{})
	require.NoError(t, err)
	require.NoError(t, replica.Close(ctx))
	for i := range Few {
		commands.Text = append(commands.Text, Command(i)...)
	}
	require.Equal(t, commands, journal)

	checkKeysAndLeases(ctx, t, node)

	scheduler, err := schedule.Open(ctx, node, Store, schedule.Config{})
	require.NoError(t, err)
	eventually(t, "the due record is delivered", func() bool {
		status, err := scheduler.Status(ctx)
		return err == nil && status == schedule.Status{Waiting: 1, Delivered: 2, Canceled: 1}
	})
	require.Equal(t, span(RemindersTopic, 0, 0, 2), readAll(ctx, t, node, RemindersTopic)[0])
	item, ok, err := scheduler.Get(ctx, WaitingID)
	require.NoError(t, err)
	require.True(t, ok)
	require.Equal(t, []any{RemindersTopic, Record(RemindersTopic, 0, 2)}, []any{item.Topic, local(item.Record)})
}

// checkMessageIDs checks that PaymentsTopic recognizes its records. A full backup that was taken
// after the topic grew does not restore those IDs; see Producer.ProduceOnce.
func checkMessageIDs(ctx context.Context, t *testing.T, node *stele.Node) {
	p, err := node.NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	for offset, r := range span(PaymentsTopic, 0, 0, Few) {
		at, duplicate, err := p.ProduceOnce(ctx, PaymentsTopic, string(r.Key), r)
		require.NoError(t, err)
		require.Equal(t, []any{true, uint32(0), stele.Offset(offset)}, []any{duplicate, at.Partition, at.Offset})
	}
}

func checkKeysAndLeases(ctx context.Context, t *testing.T, node *stele.Node) {
	store, err := kv.Open(ctx, node, Store, kv.Config{})
	require.NoError(t, err)
	var page kv.Page
	eventually(t, "a key expires", func() bool {
		page, err = store.List(ctx, "", kv.ListConfig{})
		return err == nil && len(page.Entries) == 3
	})
	kept, lasting, token := page.Entries[0], page.Entries[1], page.Entries[2]
	require.Equal(t, []string{KeptKey, LastingKey, TokenKey}, []string{string(kept.Value), string(lasting.Value), token.Key})
	require.Zero(t, kept.Expires)
	require.WithinDuration(t, time.Now().AddDate(1, 0, 0), lasting.Expires, 72*time.Hour)
	for change, err := range store.Watch(ctx, DeletedKey, kept.Revision) {
		require.NoError(t, err)
		require.Len(t, change.Events, 1, "the history is kept")
		break
	}

	leases, err := lease.Open(ctx, node, Store, lease.Config{})
	require.NoError(t, err)
	holder, err := leases.Holder(ctx, Lease)
	require.NoError(t, err)
	require.Equal(t, []string{Holder, string(token.Value)}, []string{string(holder.Value), fmt.Sprint(holder.Token)})
	other, err := leases.Acquire(ctx, "other", lease.Options{})
	require.NoError(t, err)
	require.Greater(t, other.Token(), holder.Token)
	require.NoError(t, other.Release(ctx))
}
