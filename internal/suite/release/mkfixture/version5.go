package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/suite/release"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/state"
)

const year = 365 * 24 * time.Hour

// version5 adds the state of release's version5.go that needs all nodes.
func (w writer) version5() {
	for _, name := range []string{release.RemindersTopic, release.UpdatedTopic, release.JobsTopic, release.FailedTopic, release.HeldTopic} {
		must(w.node.CreateTopic(w.ctx, name, stele.TopicConfig{}))
	}
	must(w.node.CreateTopic(w.ctx, release.PaymentsTopic, stele.TopicConfig{DeduplicationWindow: time.Hour}))
	must(w.node.CreateTopic(w.ctx, release.LargeTopic, stele.TopicConfig{MaxBatchBytes: 12 << 10}))
	must(w.node.CreateTopic(w.ctx, release.MovingTopic, stele.TopicConfig{Replicas: 1}))
	must(w.node.SetDeduplicationWindow(w.ctx, release.PaymentsTopic, 30*24*time.Hour))
	cursor := w.backup(release.WholeBackup, backup.Config{})

	must(w.node.UpdateTopic(w.ctx, release.UpdatedTopic, release.Update))
	w.produce(release.HeldTopic, 0, release.Few)
	w.machine()
	w.keysAndLeases()
	w.schedules()
	w.messageIDs()
	w.jobs()
	w.kafkaGroup()
	// The queue has deleted records that the full backup never saw.
	w.backup(release.WholeIncrement, backup.Config{Since: cursor, AcceptLoss: true})
}

func (w writer) machine() {
	r := must(state.Open(w.ctx, w.node, release.Store, new(release.Journal), state.Config{SnapshotBytes: 1 << 10}))
	for i := range release.Few {
		if i == release.Few-1 {
			check(r.Snapshot(w.ctx))
		}
		must(r.Propose(w.ctx, release.Command(i)))
	}
	check(r.Close(w.ctx))
}

// untilTrimmed repeats a write until a store has replaced the start of its log with snapshots.
func (w writer) untilTrimmed(topic string, write func()) {
	await(func() bool {
		write()
		return must(w.node.Offsets(w.ctx, topic))[0].Start > 0
	})
}

func (w writer) keysAndLeases() {
	padding := make([]byte, 1<<10)
	leases := must(lease.Open(w.ctx, w.node, release.Store, lease.Config{}))
	held := must(leases.Acquire(w.ctx, release.Lease, lease.Options{TTL: time.Hour, Value: []byte(release.Holder)}))
	cycle := func() { check(must(leases.Acquire(w.ctx, "other", lease.Options{Value: padding})).Release(w.ctx)) }
	w.untilTrimmed(leases.Topic(), cycle)

	s := must(kv.Open(w.ctx, w.node, release.Store, kv.Config{HistoryBytes: 1 << 20}))
	put := func(key string) kv.Op { return kv.Put(key, []byte(key)) }
	must(s.Commit(w.ctx, put(release.KeptKey), put(release.LastingKey).WithTTL(year), put(release.ExpiredKey).WithTTL(time.Hour)))
	w.untilTrimmed(s.Topic(), func() { must(s.Put(w.ctx, release.DeletedKey, padding)) })
	check(s.Delete(w.ctx, release.DeletedKey))
	must(s.Create(w.ctx, release.TokenKey, fmt.Append(nil, held.Token())))
}

func (w writer) schedules() {
	s := must(schedule.Open(w.ctx, w.node, release.Store, schedule.Config{}))
	item := func(i int, id string, after time.Duration) schedule.Item {
		return schedule.Item{
			ID:     id,
			Topic:  release.RemindersTopic,
			Record: release.Record(release.RemindersTopic, 0, i),
			After:  after,
		}
	}
	check(s.Add(w.ctx, item(0, "", 0), item(1, "", time.Hour), item(2, release.WaitingID, year)))
	await(func() bool { return must(s.Status(w.ctx)).Delivered == 1 })
	canceled := item(3, "canceled", time.Hour)
	canceled.Record.Value = make([]byte, 1<<10)
	w.untilTrimmed(s.Topic(), func() { check(s.Add(w.ctx, canceled)) })
	must(s.Cancel(w.ctx, canceled.ID))
}

func (w writer) messageIDs() {
	for offset := range release.Few {
		r := release.Record(release.PaymentsTopic, 0, offset)
		_, _, err := w.producer.ProduceOnce(w.ctx, release.PaymentsTopic, string(r.Key), r)
		check(err)
	}
	must(w.node.AddPartitions(w.ctx, release.PaymentsTopic, 2))
}

func (w writer) jobs() {
	q := must(w.node.CreateQueue(w.ctx, release.JobsTopic, release.Queue, stele.QueueConfig{}))
	check(q.SetConfig(w.ctx, release.JobsConfig))
	w.produce(release.JobsTopic, 0, 3)
	ctx, stop := context.WithCancel(w.ctx)
	stopped := make(chan error)
	go func() {
		stopped <- q.Run(ctx, func(_ context.Context, m stele.QueueMessage) error {
			failure := errors.New(release.JobError)
			return []error{queue.RetryAfter(release.PostponeFor, failure), queue.Permanent(failure), nil}[m.Offset]
		})
	}()
	await(func() bool { return must(w.node.Offsets(w.ctx, release.JobsTopic))[0].Start == 3 })
	stop()
	<-stopped
	must(q.Redrive(w.ctx))
}

func (w writer) kafkaGroup() {
	k := release.ServeKafka(w.ctx, w.node)
	subscription := kmsg.ConsumerMemberMetadata{Topics: []string{release.PaymentsTopic}}
	var joined *kmsg.JoinGroupResponse
	await(func() bool {
		joined = must(k.Call(&kmsg.JoinGroupRequest{
			Version:                2,
			Group:                  release.KafkaGroup,
			SessionTimeoutMillis:   600_000,
			RebalanceTimeoutMillis: 10_000,
			ProtocolType:           "consumer",
			Protocols:              []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: subscription.AppendTo(nil)}},
		})).(*kmsg.JoinGroupResponse)
		return joined.ErrorCode == 0
	})

	assignment := kmsg.ConsumerMemberAssignment{
		Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: release.PaymentsTopic, Partitions: []int32{0, 1}}},
	}
	synced := must(k.Call(&kmsg.SyncGroupRequest{
		Version:         1,
		Group:           release.KafkaGroup,
		Generation:      joined.Generation,
		MemberID:        joined.MemberID,
		GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{MemberID: joined.MemberID, MemberAssignment: assignment.AppendTo(nil)}},
	})).(*kmsg.SyncGroupResponse)

	committed := must(k.Call(&kmsg.OffsetCommitRequest{
		Version:    5,
		Group:      release.KafkaGroup,
		Generation: joined.Generation,
		MemberID:   joined.MemberID,
		Topics: []kmsg.OffsetCommitRequestTopic{{
			Topic: release.PaymentsTopic,
			Partitions: []kmsg.OffsetCommitRequestTopicPartition{
				{Offset: 1, Metadata: new(fmt.Sprint(joined.Generation, " ", joined.MemberID))},
			},
		}},
	})).(*kmsg.OffsetCommitResponse)
	if code := committed.Topics[0].Partitions[0].ErrorCode; code != 0 || synced.ErrorCode != 0 {
		panic(fmt.Sprint("Kafka errors ", synced.ErrorCode, " and ", code))
	}
}

// hold starts a backup whose writer never returns.
func (w writer) hold() {
	r, pipe := io.Pipe()
	go func() {
		_, err := backup.Write(context.Background(), w.node, pipe, backup.Config{Topics: []string{release.HeldTopic}})
		pipe.CloseWithError(err)
	}()
	must(r.Read(make([]byte, 1)))
}

// stopDuringMove closes spare, and starts to move MovingTopic there before that is noticed.
func (w writer) stopDuringMove(spare *stele.Node) {
	const spareName = "b"
	tp := stele.TopicPartition{Topic: release.MovingTopic}
	var from string
	await(func() bool {
		c := must(w.node.DescribeCluster(w.ctx))
		at := must(w.node.DescribeTopic(w.ctx, tp.Topic)).Partitions[0].Replicas[0].Node
		from = c.Members[slices.IndexFunc(c.Members, func(m stele.Member) bool { return m.Node == at })].Name
		if from == spareName && len(c.Moves) == 0 {
			check(w.node.MoveReplica(w.ctx, tp, from, "a"))
		}
		return from != spareName && len(c.Moves) == 0
	})
	check(spare.Close(w.ctx))
	check(w.node.MoveReplica(w.ctx, tp, from, spareName))
}

func (w writer) awaitStuckMove() {
	await(func() bool { return must(w.node.DescribeTopic(w.ctx, release.MovingTopic)).Partitions[0].Target.Stuck })
}

func (w writer) largeBatches() {
	for offset := range release.Large {
		w.producer.ProduceToAsync(w.ctx, release.LargeTopic, 0, release.LargeRecord(offset), func(_ stele.Position, err error) { check(err) })
	}
	check(w.producer.Flush(w.ctx))
}

// await polls a condition, which must panic once the writer's context has ended.
func await(done func() bool) {
	for !done() {
		time.Sleep(10 * time.Millisecond)
	}
}
