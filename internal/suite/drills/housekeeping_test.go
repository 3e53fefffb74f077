//go:build integration

package drills

import (
	"crypto/rand"
	"io/fs"
	"regexp"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
)

var housekeepingDrills = []drill{
	{
		code:    "message_ids_over_budget",
		subject: stele.ProblemSubject{Node: "node-0"},
		detail:  "topic t has 1400000 of them",
		skip:    longtest.Skip,
		cause:   spreadMessageIDs,
	},
	removalDrill(`/topics/.*\.seg$`, nil, func(f *feature.Fixture, _ *testcluster.Cluster) {
		f.Create("t", stele.TopicConfig{Retention: stele.Retention{Age: time.Second}})
		for range 4 {
			f.Write("t", 0, stele.Record{Value: incompressible(64 << 10)})
		}
	}),
	removalDrill(`/state/\w+\.removed$`, nil, func(f *feature.Fixture, _ *testcluster.Cluster) {
		store, err := kv.Open(f.Ctx, f.Current(), "keys", kv.Config{})
		require.NoError(f, err)
		f.OK(store.Put(f.Ctx, "key", nil))
		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "_stele.kv.keys"))
	}),
	removalDrill(`/state/left\.removed$`, nil, func(f *feature.Fixture, c *testcluster.Cluster) {
		c.Close(0)
		require.NoError(f, c.Member(0).FS.MkdirAll(testcluster.Dir+"/state/left.removed", 0o755))
		c.StartAll()
	}),
	removalDrill(`/state/.*\.sst$`, longtest.Skip, func(f *feature.Fixture, _ *testcluster.Cluster) {
		store, err := kv.Open(f.Ctx, f.Current(), "keys", kv.Config{})
		require.NoError(f, err)
		for range 200 {
			f.OK(store.Put(f.Ctx, "key", make([]byte, 256<<10)))
			time.Sleep(time.Millisecond) // for the flush
		}
	}),
	removalDrill(`/ingress/.*\.log$`, longtest.Skip, func(f *feature.Fixture, _ *testcluster.Cluster) {
		f.Create("t", stele.TopicConfig{})
		for range 24 {
			f.OK(f.Current().Accept(f.Ctx, "t", stele.Record{Value: incompressible(512 << 10)}))
		}
	}),
}

func incompressible(size int) []byte {
	value := make([]byte, size)
	_, _ = rand.Read(value) // never fails
	return value
}

// removalDrill refuses to remove the paths that match a pattern, and calls use to make some obsolete. After the
// remedy, they must go although the node is idle.
func removalDrill(pattern string, skip func(testing.TB), use func(*feature.Fixture, *testcluster.Cluster)) drill {
	protected := regexp.MustCompile(pattern)
	cause := func(t *testing.T) (*stele.Node, func()) {
		c := startSimulated(t, 1, func(cfg *stele.Config) { cfg.MemoryBytes = 128 << 20 })
		disk := c.Member(0).FS
		var refused sync.Map
		disk.SetHook(func(op simfs.Op) error {
			if op.Kind != simfs.OpRemove || !protected.MatchString(op.Path) {
				return nil
			}
			refused.Store(op.Path, true)
			return syscall.EACCES
		})
		use(feature.On(t, c.Node(0)), c)

		return c.Node(0), func() {
			disk.SetHook(nil)
			c.Sleep(30 * time.Second)
			for path := range refused.Range {
				_, err := disk.Stat(path.(string))
				require.ErrorIs(t, err, fs.ErrNotExist, path)
			}
		}
	}

	return drill{
		code:    "removal_failing",
		subject: stele.ProblemSubject{Node: "node-0"},
		detail:  syscall.EACCES.Error(),
		longer:  time.Minute,
		skip:    skip,
		cause:   cause,
	}
}

// spreadMessageIDs writes IDs to four partitions, each of which stays far below its own limit.
func spreadMessageIDs(t *testing.T) (*stele.Node, func()) {
	f := feature.Start(t, 1, func(cfg *stele.Config) { cfg.MemoryBytes = 128 << 20 })
	f.Allow(time.Hour)
	f.Create("t", stele.TopicConfig{Partitions: 4, DeduplicationWindow: 24 * time.Hour})
	p, err := f.Node(0).NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)

	var next atomic.Int64
	writeUpTo := func(last int64) {
		all, ctx := errgroup.WithContext(f.Ctx)
		for range 1000 {
			all.Go(func() error { return produceIDs(ctx, p, &next, last) })
		}
		require.NoError(t, all.Wait())
		next.Store(last)
	}

	writeUpTo(1_300_000)
	time.Sleep(2 * time.Minute)
	problems, err := f.Node(0).Problems(f.Ctx)
	require.NoError(t, err)
	require.Empty(t, problems)
	writeUpTo(1_400_000)

	return f.Node(0), func() {
		writeUpTo(1_401_000) // the problem refuses no ID
		f.OK(f.Node(0).SetDeduplicationWindow(f.Ctx, "t", time.Minute))
		writeUpTo(1_402_000)
	}
}
