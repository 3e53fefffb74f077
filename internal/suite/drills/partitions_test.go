//go:build integration

package drills

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/transport"
)

var topicT = stele.ProblemSubject{Topic: "t"}

var partitionDrills = []drill{{
	code: "partitions_lost", subject: topicT,
	cause: func(t *testing.T) (*stele.Node, func()) {
		node := recoverAlone(t).Node(0)
		return node, func() {
			deletion := printed(t, node, "partitions_lost", "delete")[0]
			require.NotContains(t, mustRun(t, node, "delete -topic t -dry-run"), "-drop-jobs", "a lost partition has no jobs")
			mustRun(t, node, deletion)
		}
	},
}, {
	code: "partitions_offline", subject: topicT,
	cause: func(t *testing.T) (*stele.Node, func()) { // the only disk of a partition was replaced
		c := loseOnlyReplica(t)
		c.Wipe(2)
		c.Start(2)
		require.NoError(t, c.Node(2).WaitInSync(feature.On(t, c.Node(2)).Within(2*time.Minute)))
		return c.Node(0), func() { giveUp(c, true) }
	},
}, {
	code: "partitions_offline", subject: topicT, detail: "because node-2 is lost",
	cause: func(t *testing.T) (*stele.Node, func()) { // its machine is gone, and the new one has another name
		c := loseOnlyReplica(t)
		c.Start(c.Add())
		c.Sleep(40 * time.Second) // until it is marked dead
		return c.Node(0), func() { giveUp(c, false) }
	},
}, {
	code: "copy_overtaken", subject: topicT, detail: "partition 0", skip: longtest.Skip, cause: copyOverThinLink,
}, {
	code: "partitions_unreported", subject: topicT, cause: failReports(transport.ErrUnreachable),
}, {
	code: "partitions_impaired", subject: topicT, detail: "node-1: ",
	cause: func(t *testing.T) (*stele.Node, func()) {
		c := startSimulated(t, 3, nil)
		disk := c.Member(1).FS
		disk.SetHook(func(op simfs.Op) error {
			if strings.Contains(op.Path, "/topics/") {
				return syscall.EACCES
			}
			return nil
		})
		c.MustCreate(0, "t", 1)
		return c.Node(0), func() { disk.SetHook(nil) }
	},
}, {
	code: "partitions_lagging", subject: topicT, skip: longtest.SkipSlow,
	cause: func(t *testing.T) (*stele.Node, func()) { // a follower responds, but has no room for entries
		c := startSimulated(t, 3, func(cfg *stele.Config) {
			cfg.DiskReserve, cfg.JournalBytes, cfg.SegmentBytes = 1<<20, 1<<20, 1<<20
		})
		c.MustCreate(0, "t", 1)
		c.Fill(2, 0)
		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		for range status.MaxLag + 1000 {
			_, err := p.Produce(t.Context(), "t", feature.Padded("a", 1000))
			require.NoError(t, err)
		}
		return c.Node(0), func() { c.Member(2).FS.SetSize(0) }
	},
}, {
	code: "move_stuck", subject: topicT,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 3, func(cfg *stele.Config) { cfg.NoRebalance = true })
		f.Create("t", stele.TopicConfig{Partitions: 3, Replicas: 1})
		source := stele.TopicPartition{Topic: "t", Partition: ledBy(f, "t", 1)}
		f.Kill(1)
		require.NoError(t, f.Node(0).MoveReplica(f.Ctx, source, "node-1", "node-2"))
		return f.Node(0), func() { f.Restart(1) }
	},
}, {
	code: "message_ids_crowded", subject: topicT, skip: longtest.Skip,
	cause: func(t *testing.T) (*stele.Node, func()) {
		const memory, callers = 128 << 20, 1000
		f := feature.Start(t, 1, func(cfg *stele.Config) { cfg.MemoryBytes = memory })
		f.Create("t", stele.TopicConfig{DeduplicationWindow: 24 * time.Hour})
		p, err := f.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		var next atomic.Int64
		all, ctx := errgroup.WithContext(f.Ctx)
		for range callers {
			all.Go(func() error { return produceIDs(ctx, p, &next, memory/128*91/100) })
		}
		require.NoError(t, all.Wait())
		return f.Node(0), func() {
			f.OK(f.Node(0).SetDeduplicationWindow(f.Ctx, "t", time.Second))
			time.Sleep(time.Second)
			require.NoError(t, produceIDs(f.Ctx, p, &next, next.Load()+1))
		}
	},
}}

// loseOnlyReplica kills node 2 of three, which has the only replica of a partition of a topic "t".
func loseOnlyReplica(t *testing.T) *testcluster.Cluster {
	c := startSimulated(t, 3, func(cfg *stele.Config) { cfg.DeleteGrace = 24 * time.Hour })
	feature.On(t, c.Node(0)).Create("t", stele.TopicConfig{Partitions: 3, Replicas: 1})
	_, err := c.Node(0).CreateQueue(t.Context(), "t", "q", stele.QueueConfig{}) // its jobs cannot be counted afterwards
	require.NoError(t, err)

	c.Kill(2)
	return c
}

// giveUp runs the commands that partitions_offline prints for a topic that may be lost. Nothing may wait
// for the topic or the lost node afterwards. replaced says whether a new node has the lost node's name.
func giveUp(c *testcluster.Cluster, replaced bool) {
	t := c.T
	node := c.Node(0)
	deletion := printed(t, node, "partitions_offline", "delete")[0]

	if replaced {
		require.NotContains(t, runCommand(t, node, "health").stdout, "-force", "it would remove the new node")
		mustRun(t, node, deletion)
	} else {
		require.NotZero(t, runCommand(t, node, deletion).status, "the node may only be cut off")
		mustRun(t, node, printed(t, node, "partitions_offline", "decommission")...)
	}

	c.Eventually(func() bool { return len(node.Members()) == 3 }, "the lost member leaves")
	feature.On(t, node).Create("t", stele.TopicConfig{})
	require.True(t, virtual.Until(time.Minute, 5*time.Second, func() bool { return runCommand(t, node, "health").status == 0 }))
}

// copyOverThinLink moves a replica to a node whose link is slower than the partition's writes.
func copyOverThinLink(t *testing.T) (*stele.Node, func()) {
	const bytesPerSecond = 64 << 10

	var pipes pipenet.Network
	c := startSimulated(t, 3, func(cfg *stele.Config) {
		cfg.Listener = pipes.Listen(cfg.Transport.Addr())
		cfg.Dialer = pipes.DialFrom(cfg.Transport.Addr())
		cfg.Transport = nil
		cfg.NoRebalance = true
	})
	f := feature.On(t, c.Node(0))
	created := f.Create("t", stele.TopicConfig{Replicas: 1, Retention: stele.Retention{Bytes: 20 * bytesPerSecond}})
	from := slices.IndexFunc(c.Node(0).Members(), func(m stele.Member) bool { return m.Node == created.Partitions[0].Replicas[0].Node })
	to := (from + 1) % c.Size()

	producer, err := c.Node(from).NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	go func() {
		for testcluster.SleepIn(t.Context(), time.Second/4) {
			_, _ = producer.Produce(t.Context(), "t", feature.Padded("a", bytesPerSecond/4)) // it is only load
		}
	}()
	c.Sleep(30 * time.Second)

	pipes.SetLink(c.Member(to).Addr, pipenet.Link{BitsPerSecond: 8 * bytesPerSecond / 2})
	require.NoError(t, c.Node(from).MoveReplica(t.Context(), stele.TopicPartition{Topic: "t"}, c.Member(from).Name, c.Member(to).Name))
	return c.Node(to), func() {
		pipes.SetLink(c.Member(to).Addr, pipenet.Link{})
		c.Eventually(func() bool { return len(c.Node(from).Status().Partitions) == 0 }, "the replica moves")
	}
}

// produceIDs writes a record to topic "t" for each next ID, up to last.
func produceIDs(ctx context.Context, p *stele.Producer, next *atomic.Int64, last int64) error {
	for id := next.Add(1); id <= last; id = next.Add(1) {
		if _, _, err := p.ProduceOnce(ctx, "t", strconv.FormatInt(id, 10), stele.Record{}); err != nil {
			return err
		}
	}
	return nil
}

// recoverAlone forces the recovery of node 0 of three, which loses two partitions of a topic "t".
func recoverAlone(t *testing.T) *testcluster.Cluster {
	c := startSimulated(t, 3, nil)
	feature.On(t, c.Node(0)).Create("t", stele.TopicConfig{Partitions: 3, Replicas: 1})
	c.Sleep(time.Second)
	for i := range c.Size() {
		c.Kill(i)
	}
	c.RecoverAlone(0)
	c.Start(0)
	c.WaitReady()
	return c
}
