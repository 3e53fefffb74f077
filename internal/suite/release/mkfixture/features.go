package main

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/suite/release"
	"github.com/stelelog/stele/topic/backup"
)

// A writer adds the state that package release describes in features.go, version5.go and version6.go.
type writer struct {
	ctx      context.Context
	dir      string
	node     *stele.Node
	producer *stele.Producer
}

// writeFeatures writes through node. It closes spare near the end.
func writeFeatures(ctx context.Context, dir string, node, spare *stele.Node) {
	w := writer{ctx, dir, node, must(node.NewProducer(stele.ProducerConfig{}))}
	one := stele.TopicConfig{Partitions: 1}
	for _, name := range []string{
		release.TasksTopic, release.DeadTopic, release.InvoicesTopic,
		release.ParentTopic, release.ChildTopic, release.DueTopic, release.WaitingTopic,
	} {
		must(node.CreateTopic(ctx, name, one))
	}
	must(node.CreateTopic(ctx, release.CompactedTopic, stele.TopicConfig{
		Partitions:   1,
		Compact:      true,
		TombstoneAge: 30 * 24 * time.Hour,
	}))
	for _, name := range []string{release.LedgerTopic, release.IngressTopic} {
		must(node.CreateTopic(ctx, name, stele.TopicConfig{Partitions: release.Spread, Replicas: 1}))
	}

	w.produce(release.ParentTopic, 0, 1)
	must(w.producer.Produce(ctx, release.CompactedTopic, release.CompactedRecord(0)))
	topics := []string{release.LiveTopic, release.ParentTopic, release.CompactedTopic}
	cursor := w.backup(release.FullBackup, backup.Config{Topics: topics})
	w.attachments()
	w.compaction()
	w.groups()
	w.backup(release.PartialBackup, backup.Config{Topics: topics, Since: cursor})
	w.queue()
	w.version5()
	w.version7()
	w.version8()
	w.version10()
	w.version11()
	w.version12()
	w.version6() // after those, so that its backup and archive hold their state
	w.hold()
	w.deliveries(spare)
	w.awaitStuckMove()
	w.largeBatches()
}

func (w writer) produce(topic string, from, to int) {
	for offset := from; offset < to; offset++ {
		must(w.producer.ProduceTo(w.ctx, topic, 0, release.Record(topic, 0, offset)))
	}
}

func (w writer) backup(name string, cfg backup.Config) backup.Cursor {
	var file bytes.Buffer
	summary := must(backup.Write(w.ctx, w.node, &file, cfg))
	check(os.WriteFile(filepath.Join(w.dir, name), file.Bytes(), 0o644))
	return summary.Cursor
}

func (w writer) attachments() {
	check(w.node.Attach(w.ctx, release.ParentTopic, release.ChildTopic, stele.AttachConfig{}))
	check(w.node.Attach(w.ctx, release.ParentTopic, release.DueTopic, stele.AttachConfig{Delay: release.DueDelay}))
	check(w.node.Attach(w.ctx, release.ParentTopic, release.WaitingTopic, stele.AttachConfig{Delay: release.WaitingDelay}))
	w.produce(release.ParentTopic, 1, release.Few)
	await(func() bool { return must(w.node.Offsets(w.ctx, release.ChildTopic))[0].End == release.Few-1 })
}

func (w writer) compaction() {
	for offset := 1; offset < release.Few; offset++ {
		if offset == release.Few-1 {
			check(w.node.CompactTopic(w.ctx, release.CompactedTopic))
		}
		must(w.producer.Produce(w.ctx, release.CompactedTopic, release.CompactedRecord(offset)))
	}
}

func (w writer) groups() {
	c := must(w.node.NewConsumer(w.ctx, stele.ConsumerConfig{Group: release.Group, Topics: []string{release.LiveTopic}}))
	for n := 0; n < release.Partitions*release.Records; {
		for _, r := range must(c.Poll(w.ctx)) {
			n++
			if r.Offset == release.GroupOffset-1 {
				check(c.CommitRecords(w.ctx, r))
			}
		}
	}

	c = must(w.node.NewConsumer(w.ctx, stele.ConsumerConfig{Group: release.TxGroup, Topics: []string{release.ParentTopic}}))
	tx := must(w.node.NewTransactor(w.ctx, stele.TransactorConfig{Consumer: c})).Begin()
	for n := 0; n < release.Few; {
		for _, r := range must(c.Poll(w.ctx)) {
			check(tx.Produce(w.ctx, release.InvoicesTopic, release.Record(release.InvoicesTopic, 0, n)))
			check(tx.Consumed(r))
			n++
		}
	}
	check(tx.Commit(w.ctx))
	check(tx.Wait(w.ctx))
	check(c.Close(w.ctx))
}

func (w writer) queue() {
	w.produce(release.TasksTopic, 0, release.Few)
	q := must(w.node.CreateQueue(w.ctx, release.TasksTopic, release.Queue, release.QueueConfig))
	var m []stele.QueueMessage
	for len(m) < 6 {
		m = append(m, must(q.Receive(w.ctx, 6-len(m)))...)
	}
	check(q.Ack(w.ctx, m[0], m[2]))
	check(os.WriteFile(filepath.Join(w.dir, release.ReceiptFile), must(m[1].Receipt.MarshalText()), 0o644))
	check(q.Nack(w.ctx, release.QueueConfig.Visibility, m[4]))
	check(q.Reject(w.ctx, m[5]))
	await(func() bool { return must(q.Status(w.ctx)).DeadLettered > 0 })
}

func (w writer) deliveries(spare *stele.Node) {
	transactor := must(w.node.NewTransactor(w.ctx, stele.TransactorConfig{Name: "ledger"}))
	for offset := range release.Few {
		if offset == release.Few/2 {
			check(w.node.FlushIngress(w.ctx))
			w.stopDuringMove(spare)
		}
		tx := transactor.Begin()
		for part := range uint32(release.Spread) {
			check(tx.ProduceTo(w.ctx, release.LedgerTopic, part, release.Record(release.LedgerTopic, part, offset)))
			must(w.node.AcceptTo(w.ctx, release.IngressTopic, part, release.Record(release.IngressTopic, part, offset)))
		}
		check(tx.Commit(w.ctx))
		if offset < release.Few/2 {
			check(tx.Wait(w.ctx))
		}
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}
