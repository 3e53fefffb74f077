//go:build integration

package e2e

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"path"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/queue"
)

var (
	jobsFailFor  = flag.Duration("jobs.for", 40*time.Minute, "for how long many jobs fail")
	jobsArchived = flag.Bool("jobs.archive", false, "archive many failing jobs from the start, which takes 3 GB of memory an hour")
)

// failingJobs is a node with default sizes, whose queue "q" of the topic "jobs" depends on a
// service that is down.
type failingJobs struct {
	*feature.Fixture
	cluster  *testcluster.Cluster
	store    *bucket.Memory
	archiver *archive.Archiver
	values   [][]byte // by offset
	attempts atomic.Int64
}

func withFailingJobs(t *testing.T, cfg stele.QueueConfig, test func(*failingJobs)) {
	config := func(cfg *stele.Config) {
		cfg.Tick = 100 * time.Millisecond
		cfg.JournalBytes = 0
		cfg.SegmentBytes = 0
	}
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: config, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		f := &failingJobs{Fixture: feature.On(c.T, c.Node(0)), cluster: c, store: new(bucket.Memory)}
		f.Allow(*jobsFailFor + 2*time.Hour)
		f.Create("jobs", stele.TopicConfig{})
		cfg.DeleteFinished = true
		f.OK(f.Current().CreateQueue(f.Ctx, "jobs", "q", cfg))

		defer func() {
			if f.archiver != nil {
				f.archiver.Close()
			}
		}()
		test(f)
	})
}

// archive starts the archive unless it runs, and waits until it is current.
func (f *failingJobs) archive() {
	if f.archiver == nil {
		var err error
		f.archiver, err = archive.Start(f.Ctx, f.Current(), f.store, archive.Config{})
		require.NoError(f, err)
	}
	require.NoError(f, archive.Sync(f.Ctx, f.Current()))
}

// add writes incompressible jobs.
func (f *failingJobs) add(count, size int) {
	random := rand.NewChaCha8([32]byte{byte(len(f.values))})
	records := make([]stele.Record, count)
	for i := range records {
		records[i].Value = make([]byte, size)
		_, _ = random.Read(records[i].Value)
		f.values = append(f.values, records[i].Value)
	}
	f.Write("jobs", 0, records...)
}

func (f *failingJobs) queue(topic string) *stele.Queue {
	q, err := f.Current().OpenQueue(f.Ctx, topic, "q")
	require.NoError(f, err)
	return q
}

// work lets four workers fail every job for a time.
func (f *failingJobs) work(d time.Duration) {
	_ = f.queue("jobs").Work(f.Within(d), queue.WorkConfig{Workers: 4}, func(context.Context, queue.Message) error {
		f.attempts.Add(1)
		return errors.New("the mail server is down")
	}) // it ends with its context
}

// failInBatches fails jobs for a time, each once a minute. That takes far less CPU time than work does.
func (f *failingJobs) failInBatches(d time.Duration) {
	q := f.queue("jobs")
	for end := time.Now().Add(d); time.Now().Before(end); {
		jobs, err := q.Receive(f.Ctx, 1000)
		require.NoError(f, err)
		require.NoError(f, q.Nack(f.Ctx, time.Minute, jobs...))
		f.attempts.Add(int64(len(jobs)))
	}
}

// finish checks that a topic's queue delivers every job once more, and acknowledges them.
func (f *failingJobs) finish(topic string) {
	q := f.queue(topic)
	for seen := map[stele.Offset]bool{}; len(seen) < len(f.values); {
		jobs, err := q.Receive(f.Ctx, 1000)
		require.NoError(f, err)
		for _, job := range jobs {
			require.True(f, !seen[job.Offset] && bytes.Equal(f.values[job.Offset], job.Value), "offset %d", job.Offset)
			seen[job.Offset] = true
		}
		require.NoError(f, q.Ack(f.Ctx, jobs...))
	}
}

// bytesIn returns the size of the files at a path in the data directory.
func (f *failingJobs) bytesIn(name string) (total int64) {
	fs := f.cluster.Member(0).FS
	info, err := fs.Stat(path.Join(testcluster.Dir, name))
	if err != nil {
		return 0 // the node has removed it
	}
	if !info.IsDir() {
		return info.Size()
	}

	children, _ := fs.List(path.Join(testcluster.Dir, name))
	for _, child := range children {
		total += f.bytesIn(path.Join(name, child))
	}
	return total
}

// sizes returns the bytes on the disk and in the archive. It leaves out the journal and the ballast,
// which any writes make grow to a fixed size.
func (f *failingJobs) sizes() (disk, archived int64) {
	fixed := f.bytesIn("journal") + f.bytesIn("reserve")
	disk = f.bytesIn("") - fixed
	require.Positive(f, disk)

	for _, key := range f.store.Keys("") {
		f.store.Change(key, func(object []byte) []byte {
			archived += int64(len(object))
			return object
		})
	}

	f.Logf("%d attempts: disk %d MB (topic %d kB, database %d MB), journal and ballast %d MB, archive %d MB",
		f.attempts.Load(), disk/1e6, f.Replica("jobs").LogBytes/1e3, f.bytesIn("state")/1e6, fixed/1e6, archived/1e6)
	return disk, archived
}

func TestAnOutageDownstreamCopiesNoJobs(t *testing.T) {
	longtest.Skip(t)
	for name, cfg := range map[string]stele.QueueConfig{
		"default delays": {},
		"long delays":    {RetryDelay: 2 * time.Minute, MaxRetryDelay: 5 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			withFailingJobs(t, cfg, func(f *failingJobs) {
				requireSmall := func() {
					disk, archived := f.sizes()
					require.Less(f, disk, int64(100e6))
					require.Less(f, archived, int64(100e6))
				}

				f.archive()
				f.add(300, 30_000)
				for range 6 {
					f.work(10 * time.Minute)
					requireSmall()
				}
				require.Greater(f, f.attempts.Load(), int64(300*12))

				f.finish("jobs")
				f.Until("the records are deleted", func() bool { return f.Replica("jobs").Start == 300 })
				requireSmall()
			})
		})
	}
}

// This many jobs must be postponed, so each attempt copies its job into the topic's log.
func TestDiskUseLevelsOffWithManyFailingJobs(t *testing.T) {
	longtest.Skip(t)
	withFailingJobs(t, stele.QueueConfig{}, func(f *failingJobs) {
		if *jobsArchived {
			f.archive()
		}
		f.add(10_000, 1000)

		// Ten minutes of retries are 100 MB. The store keeps those in its database, twice until that
		// is compacted, in two snapshots and in the log behind each. Each of the three logs adds a segment.
		const segment = 64 << 20
		for range *jobsFailFor / (5 * time.Minute) {
			f.failInBatches(5 * time.Minute)
			disk, _ := f.sizes()
			require.Less(f, disk, int64(6*(100e6+10e6)+3*segment))
			require.Less(f, f.Replica("jobs").LogBytes, int64(2*segment))
		}

		// The segments that were removed held the only copies in the log of the jobs that had returned.
		f.archive()
		f.archiver.Close()
		f.cluster.PowerLoss(0)
		f.cluster.Start(0)
		f.Use(f.cluster.Node(0))
		f.finish("jobs")

		point, err := archive.Find(f.Ctx, f.store, archive.Query{})
		require.NoError(f, err)
		renamed := backup.RestoreConfig{Topics: []string{"jobs"}, Rename: map[string]string{"jobs": "copy"}}
		f.OK(archive.Restore(f.Ctx, f.Current(), f.store, point, renamed))
		f.finish("copy")
	})
}
