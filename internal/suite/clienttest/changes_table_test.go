//go:build integration

package clienttest

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/topictest"
)

// notCrossed lists the methods that have no row of their own, by reason.
var notCrossed = map[string]string{
	"they read or wait": `Node.DescribeTopic Node.ListTopics Node.NewReader Node.NewTopicReader Node.Offsets Node.ListGroups
		Node.DescribeGroup Node.PlanDecommission Node.ListAttachments Node.WaitInSync Node.PlanStop Node.DescribeCluster
		Node.FlushIngress Node.Problems Node.Quarantine Node.ReadQuarantined Node.OpenQueue Node.ListQueues Node.WaitReady
		Node.ReadinessChanges Decommission.Wait Producer.Flush Consumer.Poll Tx.Wait Queue.Status Queue.Jobs Queue.DeadLetters
		Queue.WaitingLetters Queue.CountLetters Queue.Tenants Queue.Explain
		Store.Get Store.GetMany Store.Revision Store.List Store.All Store.Watch
		Store.WatchKey Store.Follow Store.Wait Set.All Set.Holder Set.Watch Scheduler.All Scheduler.Get Scheduler.Status Replica.Read
		Replica.ReadLocal Leader.Read typed.Store.Get typed.Store.GetIn typed.Store.List typed.Store.All
		typed.Store.GetManyIn typed.Store.ListIn Store.Handled
		archive.Describe archive.WaitFirstPoint mirror.Sources`,
	"they end or change something of their own node": `Node.Close Node.Shutdown Node.WaitToStop Node.ReclaimQuarantined
		Producer.Close Transactor.Close Tx.Produce Tx.ProduceTo typed.Topic.Add Service.Stop Service.UntilStop Replica.Close kafka.Serve`,
	"they are part of another row": `Node.NewConsumer Consumer.Close Replica.Lead state.Open service.Start archive.Start
		typed.Topic.OnceEach`,
	"it changes only the bucket": `archive.DeleteHistory`,
}

func changes() []change {
	return slices.Concat(topicChanges(), memberChanges(), recordChanges(), groupChanges(), queueChanges(), storeChanges(),
		loopChanges(), typedChanges(), setupChanges(), backupChanges())
}

func topicChanges() []change {
	return []change{
		{
			name:  "Node.CreateTopic",
			setup: (*trial).deleteTopic,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(n.CreateTopic(ctx, w.name, w.topic))
			},
			done:   (*trial).exists,
			undo:   (*trial).deleteTopic,
			traits: unprovable,
		},
		{
			name:  "Node.EnsureTopic",
			setup: (*trial).deleteTopic,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(n.EnsureTopic(ctx, w.name, w.topic))
			},
			done:   (*trial).exists,
			undo:   (*trial).deleteTopic,
			traits: unprovable,
		},
		{
			name: "Node.DeleteTopic",
			do:   func(w *trial, ctx context.Context, n *stele.Node) error { return n.DeleteTopic(ctx, w.name) },
			done: func(w *trial) bool { return !w.exists() },
			undo: func(w *trial) {
				w.Until("the name is free", func() bool { return w.describe().Name == "" })
				w.createTopic()
			},
		},
		{
			name: "Node.DeleteTopic softly",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return n.DeleteTopic(ctx, w.name, stele.WithGrace(time.Hour))
			},
			done:   func(w *trial) bool { return !w.exists() },
			undo:   func(w *trial) { must(w.Current().UndeleteTopic(w.Ctx, w.name)) },
			traits: revised | unprovable,
		},
		{
			name:   "Node.UndeleteTopic",
			setup:  (*trial).softDelete,
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return errOf(n.UndeleteTopic(ctx, w.name)) },
			done:   func(w *trial) bool { return w.exists() || w.describe().State == metastore.TopicRestoring },
			undo:   (*trial).softDelete,
			traits: revised | unprovable,
		},
		{
			name: "Node.SetRetention",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(n.SetRetention(ctx, w.name, stele.Retention{Age: 20 * time.Second}))
			},
			done:   func(w *trial) bool { return w.describe().Config.Retention.Age == 20*time.Second },
			undo:   (*trial).resetSettings,
			traits: sample | revised,
		},
		{
			name: "Node.SetDeduplicationWindow",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(n.SetDeduplicationWindow(ctx, w.name, time.Hour))
			},
			done:   func(w *trial) bool { return w.describe().Config.DeduplicationWindow == time.Hour },
			undo:   (*trial).resetSettings,
			traits: revised,
		},
		{
			name: "Node.UpdateTopic",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(n.UpdateTopic(ctx, w.name, func(c *stele.TopicConfig) { c.Retention.Age += time.Hour }))
			},
			done:   func(w *trial) bool { return w.describe().Config.Retention.Age == time.Hour },
			undo:   (*trial).resetSettings,
			traits: revised,
		},
		{
			name:   "Node.SetReplicas",
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return errOf(n.SetReplicas(ctx, w.name, 2)) },
			done:   func(w *trial) bool { return w.describe().Config.Replicas == 2 },
			undo:   func(w *trial) { must(w.Current().SetReplicas(w.Ctx, w.name, 3)) },
			traits: revised,
		},
		{
			name: "Node.AddPartitions",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(n.AddPartitions(ctx, w.name, 2))
			},
			done:   func(w *trial) bool { return len(w.describe().Partitions) == 2 },
			undo:   (*trial).recreate,
			traits: revised | unprovable,
		},
		{
			name:  "Node.DeleteRecords",
			setup: (*trial).write,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return n.DeleteRecords(ctx, w.partition(), 1)
			},
			done: func(w *trial) bool { return must(w.Current().Offsets(w.Ctx, w.name))[0].Start == 1 },
			undo: func(w *trial) {
				w.recreate()
				w.write()
			},
			traits: revised | unprovable,
		},
		{
			name:  "Node.CompactTopic",
			topic: stele.TopicConfig{Compact: true},
			setup: func(w *trial) { w.Write(w.name, 0, record("x"), record("x")) },
			do:    func(w *trial, ctx context.Context, n *stele.Node) error { return n.CompactTopic(ctx, w.name) },
			done:  (*trial).written,
		},
		{
			name:  "Node.Attach",
			setup: func(w *trial) { w.Create(w.key, w.topic) },
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return n.Attach(ctx, w.name, w.key, stele.AttachConfig{})
			},
			done:   (*trial).attached,
			undo:   func(w *trial) { w.NoError(w.Current().Detach(w.Ctx, w.name, w.key)) },
			traits: revised | unprovable,
		},
		{
			name: "Node.SetDelay",
			setup: func(w *trial) {
				w.Create(w.key, w.topic)
				w.attach()
			},
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return n.SetDelay(ctx, w.name, w.key, time.Hour)
			},
			done:   func(w *trial) bool { return must(w.Current().ListAttachments(w.Ctx, w.name))[0].Delay == time.Hour },
			undo:   func(w *trial) { w.NoError(w.Current().SetDelay(w.Ctx, w.name, w.key, 0)) },
			traits: revised | unprovable,
		},
		{
			name: "Node.Detach",
			setup: func(w *trial) {
				w.Create(w.key, w.topic)
				w.attach()
			},
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return n.Detach(ctx, w.name, w.key) },
			done:   func(w *trial) bool { return !w.attached() },
			undo:   (*trial).attach,
			traits: revised,
		},
	}
}

func memberChanges() []change {
	return []change{
		{
			name:   "Node.Decommission",
			setup:  (*trial).cancelDrain,
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return errOf(w.decommission(ctx, n)) },
			done:   (*trial).drains,
			undo:   (*trial).cancelDrain,
			traits: membersOnly | revised | keepsTopic,
		},
		{
			name:  "Decommission.Cancel",
			setup: func(w *trial) { must(w.decommission(w.Ctx, w.Current())) },
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return must(w.decommission(w.Ctx, n)).Cancel(ctx)
			},
			done:   func(w *trial) bool { return !w.drains() },
			undo:   func(w *trial) { must(w.decommission(w.Ctx, w.Current())) },
			traits: membersOnly | revised | keepsTopic,
		},
		{
			name:  "Node.MoveReplica",
			setup: (*trial).chooseMove,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return n.MoveReplica(ctx, w.partition(), w.from, w.to)
			},
			done: func(w *trial) bool {
				w.awaitMove()
				return slices.Contains(w.holders(), w.to)
			},
			undo:   func(w *trial) { w.NoError(w.Current().MoveReplica(w.Ctx, w.partition(), w.to, w.from)) },
			traits: membersOnly | revised | unprovable,
		},
		{
			name: "Node.TransferLeadership",
			setup: func(w *trial) {
				w.from = w.leader()
				w.to = w.follower()
			},
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return n.TransferLeadership(ctx, w.partition(), w.to)
			},
			done:   func(w *trial) bool { return w.leader() == w.to },
			undo:   func(w *trial) { w.NoError(w.Current().TransferLeadership(w.Ctx, w.partition(), w.from)) },
			traits: membersOnly | sentOnce,
		},
	}
}

func recordChanges() []change {
	return []change{
		{
			name: "Producer.Produce",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.producer(n).Produce(ctx, w.name, record("x")))
			},
			done:   (*trial).written,
			traits: sample,
		},
		{
			name:  "Producer.Produce newly allowed",
			topic: stele.TopicConfig{Compact: true},
			setup: (*trial).resetSettings,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.producer(n).Produce(ctx, w.name, feature.Words("x")...))
			},
			done:   (*trial).written,
			traits: keepsTopic,
		},
		{
			name: "Producer.ProduceTo",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.producer(n).ProduceTo(ctx, w.name, 0, record("x")))
			},
			done: (*trial).written,
		},
		{
			name: "Producer.ProduceIf",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return w.producer(n).ProduceIf(ctx, w.partition(), 0, record("x"))
			},
			done: (*trial).written,
		},
		{
			name:  "Producer.ProduceOnce",
			topic: stele.TopicConfig{DeduplicationWindow: time.Hour},
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				_, _, err := w.producer(n).ProduceOnce(ctx, w.name, "id", record("x"))
				return err
			},
			done: (*trial).written,
		},
		{
			name: "Producer.ProduceAsync",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				result := make(chan error, 1)
				w.producer(n).ProduceAsync(ctx, w.name, record("x"), func(_ stele.Position, err error) { result <- err })
				return <-result
			},
			done: (*trial).written,
		},
		{
			name: "Producer.ProduceToAsync",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				result := make(chan error, 1)
				w.producer(n).ProduceToAsync(ctx, w.name, 0, record("x"), func(_ stele.Position, err error) { result <- err })
				return <-result
			},
			done: (*trial).written,
		},
		{
			name:  "Producer.Claim",
			setup: (*trial).claimName,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				err := must(n.NewProducer(stele.ProducerConfig{Name: w.key})).Claim(ctx)
				if errors.As(err, new(*stele.FencedError)) && !w.nameTaken() {
					return nil // it is true that the rival has replaced it
				}
				return err
			},
			done: (*trial).nameTaken,
			undo: (*trial).claimName,
		},
		{
			name: "Node.Accept",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return must(n.Accept(ctx, w.name, record("x"))).Wait(ctx)
			},
			done:   (*trial).written,
			traits: membersOnly | local,
		},
		{
			name: "Node.AcceptTo",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return must(n.AcceptTo(ctx, w.name, 0, record("x"))).Wait(ctx)
			},
			done:   (*trial).written,
			traits: membersOnly | local,
		},
		{
			name:  "Node.Accept newly allowed",
			topic: stele.TopicConfig{MaxRecordBytes: 1024},
			setup: (*trial).resetSettings,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return must(n.Accept(ctx, w.name, feature.Padded("x", 2048))).Wait(ctx)
			},
			done:   (*trial).written,
			traits: membersOnly | keepsTopic,
		},
		{
			name:  "Node.NewTransactor",
			setup: (*trial).openRival,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(n.NewTransactor(ctx, stele.TransactorConfig{Name: w.key}))
			},
			done:   func(w *trial) bool { return errors.Is(w.rival.Begin().Commit(w.Ctx), stele.ErrTransactorFenced) },
			undo:   (*trial).openRival,
			traits: revised,
		},
		{
			name: "Tx.Commit",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				tx := must(n.NewTransactor(ctx, stele.TransactorConfig{})).Begin()
				return errors.Join(tx.Produce(ctx, w.name, record("x")), tx.Commit(ctx))
			},
			done: (*trial).written,
		},
		{
			name: "Service.Transact",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				s := must(service.Start(ctx, n, service.Config{}, func(context.Context, *service.Service) error { return nil }))
				defer s.Stop(ctx)
				return s.Transact(ctx, func(ctx context.Context, tx *stele.Tx) error { return tx.Produce(ctx, w.name, record("x")) })
			},
			done:   (*trial).written,
			traits: sample,
		},
	}
}

func groupChanges() []change {
	return []change{
		{
			name:  "Node.ResetGroup",
			setup: (*trial).startGroup,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return n.ResetGroup(ctx, w.key, w.name, stele.FromOffset(0))
			},
			done:   func(w *trial) bool { return w.offset() == 0 },
			undo:   (*trial).consume,
			traits: sample | revised,
		},
		{
			name: "Node.ResetGroup new",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return n.ResetGroup(ctx, w.key, w.name, stele.FromOffset(0))
			},
			done:   func(w *trial) bool { return w.offset() == 0 },
			undo:   func(w *trial) { w.NoError(w.Current().DeleteGroup(w.Ctx, w.key)) },
			traits: revised,
		},
		{
			name:  "Node.SeekGroup",
			setup: (*trial).startGroup,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return n.SeekGroup(ctx, w.key, w.name, stele.FromOffset(0))
			},
			done:   func(w *trial) bool { return w.offset() == 0 },
			undo:   (*trial).consume,
			traits: revised,
		},
		{
			name:   "Node.DeleteGroup",
			setup:  (*trial).startGroup,
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return n.DeleteGroup(ctx, w.key) },
			done:   func(w *trial) bool { return w.offset() < 0 },
			undo:   (*trial).startGroup,
			traits: revised,
		},
		{
			name:  "Node.DeleteGroupOffsets",
			setup: (*trial).startGroup,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return n.DeleteGroupOffsets(ctx, w.key, w.name)
			},
			done:   func(w *trial) bool { return w.offset() < 0 },
			undo:   (*trial).startGroup,
			traits: revised,
		},
		{
			name:  "Consumer.Commit",
			setup: (*trial).write,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				c := w.join(n)
				defer c.Close(ctx)
				must(c.Poll(ctx))
				return c.Commit(ctx)
			},
			done:   func(w *trial) bool { return w.offset() == 1 },
			undo:   func(w *trial) { w.NoError(w.Current().SeekGroup(w.Ctx, w.key, w.name, stele.FromOffset(0))) },
			traits: unprovable,
		},
		{
			name:  "Consumer.CommitRecords",
			setup: (*trial).write,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				c := w.join(n)
				defer c.Close(ctx)
				return c.CommitRecords(ctx, must(c.Poll(ctx))...)
			},
			done:   func(w *trial) bool { return w.offset() == 1 },
			undo:   func(w *trial) { w.NoError(w.Current().SeekGroup(w.Ctx, w.key, w.name, stele.FromOffset(0))) },
			traits: unprovable,
		},
	}
}

func queueChanges() []change {
	return []change{
		{
			name: "Node.CreateQueue",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(n.CreateQueue(ctx, w.name, w.name, stele.QueueConfig{}))
			},
			done:   (*trial).hasQueue,
			undo:   func(w *trial) { w.NoError(w.Current().DeleteQueue(w.Ctx, w.name, w.name)) },
			traits: revised,
		},
		{
			name: "Node.EnsureQueue",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(n.EnsureQueue(ctx, w.name, w.name, stele.QueueConfig{}))
			},
			done:   (*trial).hasQueue,
			undo:   func(w *trial) { w.NoError(w.Current().DeleteQueue(w.Ctx, w.name, w.name)) },
			traits: revised,
		},
		{
			name:   "Node.DeleteQueue",
			setup:  (*trial).createQueue,
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return n.DeleteQueue(ctx, w.name, w.name) },
			done:   func(w *trial) bool { return !w.hasQueue() },
			undo:   (*trial).createQueue,
			traits: revised,
		},
		{
			name:   "Queue.Pause",
			setup:  (*trial).createQueue,
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return w.queue(n).Pause(ctx) },
			done:   func(w *trial) bool { return w.status().Paused },
			undo:   func(w *trial) { w.NoError(w.queue(w.Current()).Resume(w.Ctx)) },
			traits: sample | revised,
		},
		{
			name: "Queue.Resume",
			setup: func(w *trial) {
				w.createQueue()
				w.pause()
			},
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return w.queue(n).Resume(ctx) },
			done:   func(w *trial) bool { return !w.status().Paused },
			undo:   (*trial).pause,
			traits: revised,
		},
		{
			name:  "Queue.SetConfig",
			setup: (*trial).createQueue,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return w.queue(n).SetConfig(ctx, stele.QueueConfig{Visibility: time.Hour})
			},
			done:   func(w *trial) bool { return w.status().Config.Visibility == time.Hour },
			undo:   func(w *trial) { w.NoError(w.queue(w.Current()).SetConfig(w.Ctx, stele.QueueConfig{})) },
			traits: revised,
		},
		{
			name:  "Queue.Replay",
			setup: (*trial).leaseJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return w.queue(n).Replay(ctx, stele.FromEnd())
			},
			done:   (*trial).settled,
			undo:   (*trial).replay,
			traits: revised,
		},
		{
			name:  "Queue.Cancel",
			setup: (*trial).leaseJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return affirmed(w.queue(n).Cancel(ctx, 0, 0))
			},
			done:   (*trial).settled,
			undo:   (*trial).replay,
			traits: revised,
		},
		{
			name:   "Queue.PauseTenant",
			setup:  (*trial).queueTenantsJob,
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return w.queue(n).PauseTenant(ctx, "") },
			done:   (*trial).tenantPaused,
			undo:   func(w *trial) { w.NoError(w.queue(w.Current()).ResumeTenant(w.Ctx, "")) },
			traits: revised,
		},
		{
			name: "Queue.ResumeTenant",
			setup: func(w *trial) {
				w.queueTenantsJob()
				w.pauseTenant()
			},
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return w.queue(n).ResumeTenant(ctx, "") },
			done:   func(w *trial) bool { return !w.tenantPaused() },
			undo:   (*trial).pauseTenant,
			traits: revised,
		},
		{
			name:  "Queue.CancelTenant",
			setup: (*trial).queueTenantsJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				_, err := w.queue(n).CancelTenant(ctx, "")
				return err
			},
			done: (*trial).settled,
			undo: (*trial).replay,
		},
		{
			name: "Queue.RetryNow",
			setup: func(w *trial) {
				w.leaseJob()
				w.NoError(w.queue(w.Current()).Snooze(w.Ctx, time.Hour, w.job))
			},
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				_, err := w.queue(n).RetryNow(ctx, nil)
				return err
			},
			done: func(w *trial) bool { return w.status().Delayed == 0 },
			undo: func(w *trial) {
				q := w.queue(w.Current())
				w.NoError(q.Snooze(w.Ctx, time.Hour, must(q.Receive(w.Ctx, 1))...))
			},
			traits: revised,
		},
		{
			name:   "Queue.Ack",
			setup:  (*trial).leaseJob,
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return w.queue(n).Ack(ctx, w.job) },
			done:   (*trial).settled,
			undo:   (*trial).replay,
			traits: unprovable,
		},
		{
			name:  "Queue.AckReceipts",
			setup: (*trial).leaseJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return w.queue(n).AckReceipts(ctx, w.job.Receipt)
			},
			done:   (*trial).settled,
			undo:   (*trial).replay,
			traits: unprovable,
		},
		{
			name:   "Queue.Reject",
			setup:  (*trial).leaseJob,
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return w.queue(n).Reject(ctx, w.job) },
			done:   (*trial).settled,
			undo:   (*trial).replay,
			traits: unprovable,
		},
		{
			name:  "Queue.Nack",
			setup: (*trial).leaseJob,
			do:    func(w *trial, ctx context.Context, n *stele.Node) error { return w.queue(n).Nack(ctx, 0, w.job) },
			done:  (*trial).returned,
			undo:  (*trial).receive,
		},
		{
			name:  "Queue.NackReceipts",
			setup: (*trial).leaseJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return w.queue(n).NackReceipts(ctx, 0, w.job.Receipt)
			},
			done: (*trial).returned,
			undo: (*trial).receive,
		},
		{
			name:  "Queue.Snooze",
			setup: (*trial).leaseJob,
			do:    func(w *trial, ctx context.Context, n *stele.Node) error { return w.queue(n).Snooze(ctx, 0, w.job) },
			done:  (*trial).returned,
			undo:  (*trial).receive,
		},
		{
			name:  "Queue.Extend",
			setup: (*trial).leaseJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return w.queue(n).Extend(ctx, time.Hour, w.job)
			},
			done:   (*trial).extended,
			undo:   (*trial).replay,
			traits: unprovable,
		},
		{
			name:  "Queue.Redrive",
			setup: (*trial).failJob,
			do:    func(w *trial, ctx context.Context, n *stele.Node) error { return one(w.queue(n).Redrive(ctx)) },
			done:  func(w *trial) bool { return w.noLetters() && w.RawText(w.name) == "x x" },
		},
		{
			name:  "Queue.RedriveIf",
			setup: (*trial).failJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return one(w.queue(n).RedriveIf(ctx, anyLetter))
			},
			done: func(w *trial) bool { return w.noLetters() && w.RawText(w.name) == "x x" },
		},
		{
			name:  "Queue.RedriveLetter",
			setup: (*trial).failJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return affirmed(w.queue(n).RedriveLetter(ctx, 0))
			},
			done: func(w *trial) bool { return w.noLetters() && w.RawText(w.name) == "x x" },
		},
		{
			name:  "Queue.DiscardIf",
			setup: (*trial).failJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return one(w.queue(n).DiscardIf(ctx, anyLetter))
			},
			done: func(w *trial) bool { return w.noLetters() && w.RawText(w.name) == "x" },
		},
		{
			name:  "Queue.DiscardLetter",
			setup: (*trial).failJob,
			do:    func(w *trial, ctx context.Context, n *stele.Node) error { return w.queue(n).DiscardLetter(ctx, 0) },
			done:  func(w *trial) bool { return w.noLetters() && w.RawText(w.name) == "x" },
		},
	}
}

func storeChanges() []change {
	return []change{
		{
			name: "Store.Put",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.keys(n).Put(ctx, w.key, []byte("x")))
			},
			done: func(w *trial) bool { return w.value() == "x" },
			undo: (*trial).putOld,
		},
		{
			name: "Store.Create",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.keys(n).Create(ctx, w.key, []byte("x")))
			},
			done: func(w *trial) bool { return w.value() == "x" },
			undo: (*trial).putOld,
		},
		{
			name:  "Store.Update",
			setup: (*trial).putOld,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.keys(n).Update(ctx, w.key, []byte("x"), w.rev))
			},
			done: func(w *trial) bool { return w.value() == "x" },
			undo: (*trial).putOld,
		},
		{
			name: "Store.Commit",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.keys(n).Commit(ctx, kv.Put(w.key, []byte("x"))))
			},
			done: func(w *trial) bool { return w.value() == "x" },
			undo: (*trial).putOld,
		},
		{
			name: "Store.Commit with a record",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				it := w.item(0)
				return errOf(w.keys(n).Commit(ctx, kv.Produce(it.Topic, it.Record)))
			},
			done: func(w *trial) bool {
				time.Sleep(time.Second)
				return w.written()
			},
		},
		{
			name: "Store.Transact",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.keys(n).Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
					e, _ := tx.Get(ctx, w.key) // Transact returns any error but ErrNotFound
					tx.Add(kv.Put(w.key, append(e.Value, 'x')))
					return nil
				}))
			},
			done: func(w *trial) bool { return w.value() == "x" },
			undo: (*trial).putOld,
		},
		{
			name: "Store.Once",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return w.keys(n).Once(ctx, topictest.Job(record("x")), "count", func(_ context.Context, tx *kv.Tx) error {
					return tx.Add(kv.Add(w.key, 1))
				})
			},
			done: func(w *trial) bool { return w.value() == "1" },
		},
		{
			name: "Store.OnceEach",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				records := []stele.ConsumerRecord{topictest.ConsumerRecord(record("x")), topictest.ConsumerRecord(record("y"))}
				return w.keys(n).OnceEach(ctx, records, "count", func(_ context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error {
					return tx.Add(kv.Add(w.key, 1))
				})
			},
			done: func(w *trial) bool { return w.value() == "2" },
		},
		{
			name: "Store.Modify",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.keys(n).Modify(ctx, w.key, func(e kv.Entry) (kv.Op, error) { return kv.Put(w.key, append(e.Value, 'x')), nil }))
			},
			done: func(w *trial) bool { return w.value() == "x" },
			undo: (*trial).putOld,
		},
		{
			name:  "Store.Delete",
			setup: (*trial).putOld,
			do:    func(w *trial, ctx context.Context, n *stele.Node) error { return w.keys(n).Delete(ctx, w.key) },
			done:  func(w *trial) bool { return w.value() == "" },
			undo:  (*trial).putOld,
		},
		{
			name:  "Store.DeleteIf",
			setup: (*trial).putOld,
			do:    func(w *trial, ctx context.Context, n *stele.Node) error { return w.keys(n).DeleteIf(ctx, w.key, w.rev) },
			done:  func(w *trial) bool { return w.value() == "" },
			undo:  (*trial).putOld,
		},
		{
			name:  "Store.DeletePrefix",
			setup: (*trial).putOld,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return one(w.keys(n).DeletePrefix(ctx, w.key))
			},
			done: func(w *trial) bool { return w.value() == "" },
			undo: (*trial).putOld,
		},
		{
			name: "Store.Put in a new store",
			setup: func(w *trial) {
				w.NoError(w.Current().DeleteTopic(w.Ctx, w.renewed().Topic()))
				w.renewed()
			},
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				s, err := kv.Open(ctx, n, "renewed", kv.Config{})
				if err != nil {
					return err
				}
				return errOf(s.Put(ctx, w.key, nil))
			},
			done: func(w *trial) bool { return errOf(w.renewed().Get(w.Ctx, w.key)) == nil },
		},
		{
			name: "Set.Acquire",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.leases(n).Acquire(ctx, w.key, longLease))
			},
			done: (*trial).leased,
			undo: func(w *trial) { must(w.leases(w.Current()).Break(w.Ctx, w.key, lease.BreakOptions{Force: true})) },
		},
		{
			name: "Set.TryAcquire",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.leases(n).TryAcquire(ctx, w.key, longLease))
			},
			done: (*trial).leased,
			undo: func(w *trial) { must(w.leases(w.Current()).Break(w.Ctx, w.key, lease.BreakOptions{Force: true})) },
		},
		{
			name:  "Set.Break",
			setup: (*trial).acquire,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.leases(n).Break(ctx, w.key, lease.BreakOptions{Force: true}))
			},
			done: func(w *trial) bool { return !w.leased() },
			undo: (*trial).acquire,
		},
		{
			name:   "Lease.Release",
			setup:  func(w *trial) { w.held = must(w.leases(w.caller).Acquire(w.Ctx, w.key, longLease)) },
			do:     func(w *trial, ctx context.Context, n *stele.Node) error { return w.held.Release(ctx) },
			done:   func(w *trial) bool { return !w.leased() },
			undo:   (*trial).acquire,
			traits: local,
		},
		{
			name: "Scheduler.Add",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return w.scheduler(n).Add(ctx, w.item(time.Hour))
			},
			done: (*trial).scheduled,
			undo: func(w *trial) { must(w.scheduler(w.Current()).Cancel(w.Ctx, w.key)) },
		},
		{
			name: "Scheduler.Add due",
			do:   func(w *trial, ctx context.Context, n *stele.Node) error { return w.scheduler(n).Add(ctx, w.item(0)) },
			done: func(w *trial) bool {
				time.Sleep(time.Second)
				return w.written()
			},
		},
		{
			name: "Scheduler.AddIfAbsent",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return affirmed(w.scheduler(n).AddIfAbsent(ctx, w.item(time.Hour)))
			},
			done: (*trial).scheduled,
			undo: func(w *trial) { must(w.scheduler(w.Current()).Cancel(w.Ctx, w.key)) },
		},
		{
			name:  "Scheduler.Cancel",
			setup: (*trial).schedule,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return affirmed(w.scheduler(n).Cancel(ctx, w.key))
			},
			done: func(w *trial) bool { return !w.scheduled() },
			undo: (*trial).schedule,
		},
		{
			name: "Replica.Propose",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.machine(n).Propose(ctx, []byte(w.key)))
			},
			done: (*trial).proposed,
		},
		{
			name: "Leader.Propose",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(must(w.machine(n).Lead(ctx, uint64(time.Now().UnixMilli()))).Propose(ctx, []byte(w.key)))
			},
			done: (*trial).proposed,
		},
	}
}
