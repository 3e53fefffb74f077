//go:build integration

package release

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/topictest"
)

// sinceVersion6 runs a test on each fixture that has the state of version6.go.
func sinceVersion6(t *testing.T, test func(t *testing.T, fixture string)) {
	for _, release := range releasesSince(t, "50933c56") {
		t.Run(release, func(t *testing.T) { test(t, "testdata/"+release+".zip") })
	}
}

// A stage is a column of the table in version6.go.
type stage struct {
	records int
	queue   stele.QueueStatus
	group   stele.Offset
	keys    []string
	items   map[string]string // Repeat by ID
	digests int               // a day later
}

var stages = [...]stage{{
	records: Few / 2,
	queue:   stele.QueueStatus{Config: stele.QueueConfig{Visibility: MailConfig.Visibility}, Depth: 3, Acked: 1},
	group:   1,
	keys:    []string{"draft/1"},
	items:   map[string]string{WaitingID: ""},
}, {
	records: Few,
	queue:   stele.QueueStatus{Config: MailConfig, Depth: 6, Delayed: 1, Acked: 1, Canceled: 1},
	group:   6,
	keys:    []string{"draft/1", "draft/2"},
	items:   map[string]string{WaitingID: "", DigestID: DigestCron},
	digests: 1,
}, {
	records: Few,
	queue:   stele.QueueStatus{Config: MailConfig, Paused: true, Depth: 6, Delayed: 1, Acked: 1, Canceled: 1},
	group:   3,
	keys:    []string{"sent"},
	items:   map[string]string{DigestID: DigestCron},
	digests: 1,
}}

var lastStage = stages[len(stages)-1]

func TestReleasedBackupOfVersion6Restores(t *testing.T) { sinceVersion6(t, restoreVersion6Backup) }

func restoreVersion6Backup(t *testing.T, fixture string) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		dir := unpack(t, fixture, "closed")
		node := topictest.Start(t, 1).Node(0)
		_, err := backup.Restore(ctx, node, backup.RestoreConfig{}, readBackups(t, dir, Version6Backup)...)
		require.NoError(t, err)
		checkRestored(ctx, t, node)
		checkVersion7(ctx, t, node, dir)
		checkVersion8(ctx, t, node, dir)
		checkVersion10(ctx, t, node, dir)
		checkVersion12(ctx, t, node, dir)
		resumeVersion12(ctx, t, node, dir)
		checkStage(ctx, t, node, lastStage)
		resumeMail(ctx, t, node)
	})
}

func TestReleasedArchiveRestores(t *testing.T) { sinceVersion6(t, restoreArchive) }

func restoreArchive(t *testing.T, fixture string) {
	longtest.SkipSlow(t)
	for i, want := range stages {
		t.Run(fmt.Sprint("stage", i+1), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				dir := unpack(t, fixture, "closed")
				store := archive.Dir(filepath.Join(dir, ArchiveDir))
				numbers := stagePoints(t, dir)
				_, last, err := archive.Verify(ctx, store, "")
				require.NoError(t, err)
				require.Equal(t, numbers[len(numbers)-1], last.Number)
				point, err := archive.Find(ctx, store, archive.Query{Number: numbers[i]})
				require.NoError(t, err)

				node := topictest.Start(t, 1).Node(0)
				_, err = archive.Restore(ctx, node, store, point, backup.RestoreConfig{})
				require.NoError(t, err)
				checkRestored(ctx, t, node)
				checkVersion7(ctx, t, node, dir)
				checkVersion8(ctx, t, node, dir)
				checkVersion10(ctx, t, node, dir)
				checkVersion12(ctx, t, node, dir)
				resumeVersion12(ctx, t, node, dir)
				checkStage(ctx, t, node, want)
				if want.queue.Paused {
					resumeMail(ctx, t, node)
				}
			})
		})
	}
}

// stagePoints returns the number of each stage's point.
func stagePoints(t *testing.T, dir string) []uint64 {
	text, err := os.ReadFile(filepath.Join(dir, PointsFile))
	require.NoError(t, err)
	var numbers []uint64
	for field := range strings.FieldsSeq(string(text)) {
		number, err := strconv.ParseUint(field, 10, 64)
		require.NoError(t, err)
		numbers = append(numbers, number)
	}
	require.Len(t, numbers, len(stages))
	return numbers
}

// checkRestored checks what was written before the first stage, in a cluster restored from a later time.
func checkRestored(ctx context.Context, t *testing.T, node *stele.Node) {
	for part := range uint32(Partitions) {
		require.Equal(t, span(LiveTopic, part, 0, Records), readAll(ctx, t, node, LiveTopic)[part])
	}
	checkOffsets(ctx, t, node, Group, GroupOffset, GroupOffset)
	checkOffsets(ctx, t, node, TxGroup, Few)
	require.Equal(t, span(InvoicesTopic, 0, 0, Few), readAll(ctx, t, node, InvoicesTopic)[0])
	checkCompacted(ctx, t, node, 4, 5, 6, 7)
	checkRestoredVersion5(ctx, t, node)
}

// checkStage checks the state of a stage, and leaves it unchanged.
func checkStage(ctx context.Context, t *testing.T, node *stele.Node, want stage) {
	require.Equal(t, span(MailTopic, 0, 0, want.records), readAll(ctx, t, node, MailTopic)[0])
	checkOffsets(ctx, t, node, MailGroup, want.group)

	q, err := node.OpenQueue(ctx, MailTopic, Queue)
	require.NoError(t, err)
	status, err := q.Status(ctx)
	require.NoError(t, err)
	status.OldestAge = 0
	require.Equal(t, want.queue, status)

	store, err := kv.Open(ctx, node, MailStore, kv.Config{})
	require.NoError(t, err)
	page, err := store.List(ctx, "", kv.ListConfig{})
	require.NoError(t, err)
	var keys []string
	for _, e := range page.Entries {
		require.Equal(t, e.Key, string(e.Value))
		keys = append(keys, e.Key)
	}
	require.Equal(t, want.keys, keys)

	scheduler, err := schedule.Open(ctx, node, MailStore, schedule.Config{})
	require.NoError(t, err)
	items := map[string]string{}
	for item, err := range scheduler.All(ctx) {
		require.NoError(t, err)
		require.Equal(t, Record(DigestTopic, 0, 0), local(item.Record))
		items[item.ID] = item.Repeat
	}
	require.Equal(t, want.items, items)
	eventually(t, "the recurring item is delivered", func() bool { return len(scan(ctx, t, node, DigestTopic)) >= want.digests })
	require.Equal(t, span(DigestTopic, 0, 0, want.digests), readAll(ctx, t, node, DigestTopic)[0])
}

// resumeMail ends the pause of the last stage, and finishes the jobs that are not snoozed.
func resumeMail(ctx context.Context, t *testing.T, node *stele.Node) {
	q, err := node.OpenQueue(ctx, MailTopic, Queue)
	require.NoError(t, err)
	jobs, err := q.ReceiveWithin(ctx, Few, time.Second)
	require.NoError(t, err)
	require.Empty(t, jobs, "the queue is paused")
	require.NoError(t, q.Resume(ctx))
	var got []stele.Record
	for len(got) < Few-3 {
		jobs, err := q.Receive(ctx, Few)
		require.NoError(t, err)
		for _, job := range jobs {
			got = append(got, local(job.Record))
		}
		require.NoError(t, q.Ack(ctx, jobs...))
	}
	require.ElementsMatch(t, span(MailTopic, 0, 3, Few), got)

	var delayed []stele.Record
	for job, err := range q.Jobs(ctx, queue.JobDelayed) {
		require.NoError(t, err)
		require.Zero(t, job.Attempts, "a snoozed delivery is no attempt")
		delayed = append(delayed, local(job.Record))
	}
	require.Equal(t, span(MailTopic, 0, 1, 2), delayed)
}

// continueArchive archives a fixture's cluster to the fixture's archive until the result is closed,
// and checks that the release's history goes on.
func continueArchive(ctx context.Context, t *testing.T, node *stele.Node, dir string) *archive.Archiver {
	store := archive.Dir(filepath.Join(dir, ArchiveDir))
	before, err := archive.Find(ctx, store, archive.Query{})
	require.NoError(t, err)
	archiver, err := archive.Start(ctx, node, store, archive.Config{})
	require.NoError(t, err)
	require.NoError(t, archive.Sync(ctx, node))
	_, last, err := archive.Verify(ctx, store, "")
	require.NoError(t, err)
	require.Equal(t, before.History, last.History)
	require.Greater(t, last.Number, before.Number)
	status, err := archive.Describe(ctx, node)
	require.NoError(t, err)
	require.Zero(t, status.Breaks, status.Break)
	return archiver
}
