//go:build integration

package drills

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
)

// The operator knows only what stele health prints, and chooses the values in capitals.
func TestTheAdviceEndsAFullDisk(t *testing.T) {
	longtest.SkipSlow(t)
	startShell(t)
	choose := strings.NewReplacer("SIZE", "100KB", "AGE", "1s", "PREFIX", "old/")

	for _, c := range []struct {
		name    string
		fill    func(*feature.Fixture)
		command string
		choice  int // among the printed commands of that name
	}{
		{"a size limit", fillWithRecords, "configure", 0},
		{"an age limit", fillWithRecords, "configure", 1},
		{"a deletion", fillWithRecords, "delete", 0},
		{"finished jobs", fillWithFinishedJobs, "configure", 0},
		{"a deleted topic", fillWithDeletedTopic, "delete", 0},
		{"a store", fillWithKeys, "kv delete", 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				f := startWithSmallDisk(t)
				f.Create("small", stele.TopicConfig{})
				c.fill(f)

				node := f.Current()
				mustRun(t, node, choose.Replace(printed(t, node, "disk_full", c.command)[c.choice]))
				f.Allow(time.Minute)
				f.Until("the disk has space", func() bool { return !node.Status().Disk.Full })
				f.Write("small", 0, feature.Words("a")...)
				require.NotContains(t, runCommand(t, node, "health").stdout, "disk_full")
			})
		})
	}
}

func TestTheAdviceForABacklogKeepsItsJobs(t *testing.T) {
	longtest.SkipSlow(t)
	startShell(t)

	virtual.Test(t, func(t *testing.T) {
		f := startWithSmallDisk(t)
		q := fillWithJobs(f)
		node := f.Current()
		before, err := q.Status(f.Ctx)
		require.NoError(t, err)

		health := runCommand(t, node, "health").stdout
		require.Contains(t, health, "unfinished")
		require.NotRegexp(t, "-keep-bytes|stele delete", health)

		mustRun(t, node, printed(t, node, "disk_full", "queue describe")...)
		mustRun(t, node, strings.Replace(printed(t, node, "disk_full", "configure")[0], "AGE", "1s", 1))
		f.Allow(2 * time.Minute)
		virtual.Sleep(30 * time.Second)
		after, err := q.Status(f.Ctx)
		require.NoError(t, err)
		require.Equal(t, before.Depth, after.Depth)

		finishJobs(f, q)
		f.Until("the disk has space", func() bool { return !node.Status().Disk.Full })
	})
}

func TestTheAdviceOffersNoSizeLimitForRecordsThatAreStillNeeded(t *testing.T) {
	longtest.SkipSlow(t)
	startShell(t)

	for _, compact := range []bool{false, true} {
		virtual.Test(t, func(t *testing.T) {
			f := startWithSmallDisk(t)
			f.Create("t", stele.TopicConfig{Partitions: 2, Compact: compact})
			if !compact {
				f.Create("child", stele.TopicConfig{Partitions: 2})
				require.NoError(t, f.Current().Attach(f.Ctx, "t", "child", stele.AttachConfig{Delay: time.Hour}))
			}
			fillTopic(f)

			health := runCommand(t, f.Current(), "health").stdout
			require.NotRegexp(t, "-keep-bytes|stele delete", health)
			if compact {
				require.Contains(t, health, "tombstones")
			} else {
				mustRun(t, f.Current(), printed(t, f.Current(), "disk_full", "attachments")...)
			}
		})
	}
}

func TestTheAdviceForDeadLettersNamesTheirQueue(t *testing.T) {
	longtest.SkipSlow(t)
	startShell(t)

	virtual.Test(t, func(t *testing.T) {
		f := startWithSmallDisk(t)
		f.Create("t", stele.TopicConfig{Partitions: 2})
		f.Create("jobs", stele.TopicConfig{})
		f.OK(f.Current().CreateQueue(f.Ctx, "jobs", "q", stele.QueueConfig{DeadLetter: "t"}))
		fillTopic(f)

		require.NotRegexp(t, "-keep-bytes|stele delete", runCommand(t, f.Current(), "health").stdout)
		mustRun(t, f.Current(), printed(t, f.Current(), "disk_full", "queue dead-letters")...)
	})
}

func TestTheAdviceForAGroupsDeadLettersOffersNoSizeLimit(t *testing.T) {
	longtest.SkipSlow(t)
	startShell(t)

	virtual.Test(t, func(t *testing.T) {
		f := startWithSmallDisk(t)
		f.Create("t", stele.TopicConfig{})
		f.Create("events", stele.TopicConfig{})
		f.Write("events", 0, feature.Words("a")...)

		c, err := f.Current().NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"events"}, DeadLetter: "t", MaxAttempts: 1})
		require.NoError(t, err)
		go c.Run(f.Ctx, func(context.Context, stele.ConsumerRecord) error { return errors.New("failed") })
		f.Until("the letter arrives", func() bool { return len(f.Read("t")) == 1 })
		require.NoError(t, c.Close(f.Ctx))

		letter := f.Read("t")[0]
		p, err := f.Current().NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		fillWith(f, func(_ int, value []byte) error {
			return feature.ErrOf(p.ProduceTo(f.Within(3*time.Second), "t", 0, stele.Record{Headers: letter.Headers, Value: value}))
		})

		health := runCommand(t, f.Current(), "health").stdout
		require.Contains(t, health, "dead letters")
		require.NotRegexp(t, "-keep-bytes|stele delete", health)
	})
}

// startWithSmallDisk starts a node with the default size of segments, and room for 24 MiB.
func startWithSmallDisk(t *testing.T) *feature.Fixture {
	const reserve = 16 << 20
	c := startSimulated(t, 1, func(cfg *stele.Config) {
		cfg.SegmentBytes = 0
		cfg.JournalBytes = 512 << 10
		cfg.DiskReserve = reserve
	})
	c.Fill(0, 24<<20+reserve-c.Node(0).Status().Disk.Ballast)
	return feature.On(t, c.Node(0))
}

// fillWith writes until the disk stays full.
func fillWith(f *feature.Fixture, write func(i int, value []byte) error) {
	random := rand.NewChaCha8([32]byte{})
	for i, refusals := 0, 0; refusals < 5; i++ {
		value := make([]byte, 128<<10)
		_, _ = random.Read(value)

		refusals++
		if write(i, value) == nil {
			refusals = 0
		}
		virtual.Sleep(20 * time.Millisecond)
	}
}

func fillWithRecords(f *feature.Fixture) {
	f.Create("t", stele.TopicConfig{Partitions: 2})
	fillTopic(f)
}

func fillTopic(f *feature.Fixture) {
	p, err := f.Current().NewProducer(stele.ProducerConfig{})
	require.NoError(f, err)
	fillWith(f, func(i int, value []byte) error {
		return feature.ErrOf(p.ProduceTo(f.Within(3*time.Second), "t", uint32(i%2), stele.Record{Key: fmt.Append(nil, i), Value: value}))
	})
}

func fillWithJobs(f *feature.Fixture) *stele.Queue {
	f.Create("t", stele.TopicConfig{Partitions: 2})
	q, err := f.Current().CreateQueue(f.Ctx, "t", "q", stele.QueueConfig{})
	require.NoError(f, err)
	fillTopic(f)
	return q
}

func finishJobs(f *feature.Fixture, q *stele.Queue) {
	status, err := q.Status(f.Ctx)
	require.NoError(f, err)

	for left := int(status.Depth); left > 0; {
		jobs, err := q.Receive(f.Ctx, 100)
		require.NoError(f, err)
		require.NoError(f, q.Ack(f.Ctx, jobs...))
		left -= len(jobs)
	}
}

func fillWithFinishedJobs(f *feature.Fixture) { finishJobs(f, fillWithJobs(f)) }

func fillWithDeletedTopic(f *feature.Fixture) {
	fillWithRecords(f)
	require.NoError(f, f.Current().DeleteTopic(f.Ctx, "t", stele.WithGrace(time.Hour)))
}

func fillWithKeys(f *feature.Fixture) {
	store, err := kv.Open(f.Ctx, f.Current(), "cache", kv.Config{})
	require.NoError(f, err)
	fillWith(f, func(i int, value []byte) error {
		return feature.ErrOf(store.Put(f.Within(3*time.Second), fmt.Sprint("old/", i), value))
	})
}
