package main

import (
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/suite/release"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// version6 adds the state of release's version6.go.
func (w writer) version6() {
	must(w.node.EnsureTopic(w.ctx, release.MailTopic, stele.TopicConfig{}))
	must(w.node.EnsureTopic(w.ctx, release.DigestTopic, stele.TopicConfig{}))
	q := must(w.node.EnsureQueue(w.ctx, release.MailTopic, release.Queue, stele.QueueConfig{Visibility: release.MailConfig.Visibility}))
	keys := must(kv.Open(w.ctx, w.node, release.MailStore, kv.Config{}))
	scheduler := must(schedule.Open(w.ctx, w.node, release.MailStore, schedule.Config{}))
	consumer := must(w.node.NewConsumer(w.ctx, stele.ConsumerConfig{Group: release.MailGroup, Topics: []string{release.MailTopic}}))
	digest := release.Record(release.DigestTopic, 0, 0)

	store := archive.Dir(filepath.Join(w.dir, release.ArchiveDir))
	archiver := must(archive.Start(w.ctx, w.node, store, archive.Config{Every: time.Hour, MaxHold: year}))
	var points []byte
	endStage := func() {
		check(archive.Sync(w.ctx, w.node))
		points = fmt.Appendln(points, must(archive.Describe(w.ctx, w.node)).Point)
	}

	w.produce(release.MailTopic, 0, release.Few/2)
	check(q.Ack(w.ctx, must(q.Receive(w.ctx, 1))...))
	w.consumeTo(consumer, 1)
	must(keys.Put(w.ctx, "draft/1", []byte("draft/1")))
	check(scheduler.Add(w.ctx, schedule.Item{
		ID:     release.WaitingID,
		Topic:  release.DigestTopic,
		Record: digest,
		After:  year,
	}))
	endStage()

	w.produce(release.MailTopic, release.Few/2, release.Few)
	must(w.node.EnsureQueue(w.ctx, release.MailTopic, release.Queue, release.MailConfig))
	check(q.Snooze(w.ctx, release.SnoozeFor, must(q.Receive(w.ctx, 1))...))
	must(q.Cancel(w.ctx, 0, 2))
	w.consumeTo(consumer, 6)
	must(keys.Put(w.ctx, "draft/2", []byte("draft/2")))
	must(scheduler.AddIfAbsent(w.ctx, schedule.Item{
		ID:     release.DigestID,
		Topic:  release.DigestTopic,
		Record: digest,
		Repeat: release.DigestCron,
	}))
	endStage()

	check(q.Pause(w.ctx))
	check(w.node.SeekGroup(w.ctx, release.MailGroup, release.MailTopic, stele.FromOffset(3)))
	must(keys.DeletePrefix(w.ctx, "draft/"))
	must(keys.Put(w.ctx, "sent", []byte("sent")))
	must(scheduler.Cancel(w.ctx, release.WaitingID))

	// Close may write another point, and the last stage must have the archive's last one.
	check(archive.Sync(w.ctx, w.node))
	archiver.Close()
	points = fmt.Appendln(points, must(archive.Find(w.ctx, store, archive.Query{})).Number)

	check(os.WriteFile(filepath.Join(w.dir, release.PointsFile), points, 0o644))
	w.backup(release.Version6Backup, backup.Config{})
}

// consumeTo polls until it has seen the record before an offset, and commits that offset.
func (w writer) consumeTo(c *stele.Consumer, offset stele.Offset) {
	for {
		for _, r := range must(c.Poll(w.ctx)) {
			if r.Offset == offset-1 {
				check(c.CommitRecords(w.ctx, r))
				return
			}
		}
	}
}
