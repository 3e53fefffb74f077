package statehost_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/queue/postponed"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestPostponedJobsAreRemovedOnAFullDisk(t *testing.T) {
	longtest.SkipSlow(t)
	const jobs = 4000
	configure := func(c *stele.Config) {
		c.JournalBytes = 1 << 20
		c.SegmentBytes = 1 << 20
		c.DiskReserve = 32 << 20
	}

	for name, remove := range map[string]func(*feature.Fixture, *stele.Queue){
		"the queue is deleted": func(f *feature.Fixture, _ *stele.Queue) {
			require.NoError(f, f.Current().DeleteQueue(f.Ctx, "jobs", "q"))
		},
		"the jobs finish": func(f *feature.Fixture, q *stele.Queue) {
			for left := jobs; left > 0; {
				messages, err := q.Receive(f.Ctx, 1000)
				require.NoError(f, err)
				require.NoError(f, q.Ack(f.Ctx, messages...))
				left -= len(messages)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			testcluster.Run(t, testcluster.Options{Nodes: 1, Config: configure, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
				c.StartAll()
				f := feature.On(c.T, c.Node(0))
				f.Create("jobs", stele.TopicConfig{Partitions: 1})
				q, err := c.Node(0).EnsureQueue(f.Ctx, "jobs", "q", stele.QueueConfig{DeleteFinished: true})
				require.NoError(f, err)

				random := rand.NewChaCha8([32]byte{})
				records := make([]stele.Record, jobs)
				for i := range records {
					records[i].Value = make([]byte, 1500)
					_, _ = random.Read(records[i].Value) // never fails
				}
				f.Write("jobs", 0, records...)
				for left := jobs; left > 0; {
					messages, err := q.Receive(f.Ctx, 1000)
					require.NoError(f, err)
					require.NoError(f, q.Nack(f.Ctx, 3*time.Minute, messages...))
					left -= len(messages)
				}
				virtual.Sleep(2 * time.Minute)

				storeBytes := func() (bytes int64) {
					for _, p := range c.Node(0).Status().Partitions {
						if p.Topic != "jobs" {
							bytes += p.LogBytes
						}
					}
					return bytes
				}
				require.Greater(f, storeBytes(), int64(5<<20))

				// The disk stays full, whatever the store frees.
				c.Fill(0, 14<<20)
				c.Eventually(func() bool { return c.Node(0).Status().Disk.Full }, "the disk is full")
				remove(f, q)
				for range (2*postponed.TrimDelay + time.Minute) / time.Second {
					if usage, err := c.Member(0).FS.GetDiskUsage("/"); err == nil && usage.AvailBytes > 14<<20 {
						c.Fill(0, 14<<20)
					}
					virtual.Sleep(time.Second)
				}
				require.Less(f, storeBytes(), int64(1<<20))
			})
		})
	}
}
