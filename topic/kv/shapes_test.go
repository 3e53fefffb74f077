package kv_test

import (
	"flag"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
)

var (
	shapesSeed   = flag.Uint64("shapes.seed", 1, "seed of TestNoShapeOfWritesStallsAStore")
	shapesMiB    = flag.Int("shapes.mib", 128, "MiB of values that it writes in each shape")
	shapesMemory = flag.Int64("shapes.memory", 128, "its memory budget in MiB, of which the stores get a sixth")
)

// A workload writes incompressible values to a store, and knows what the store must hold.
type workload struct {
	*rand.Rand
	values *rand.ChaCha8
	steps  int
	ops    []kv.Op           // of the next commit
	sums   map[string]uint32 // the checksum of each key's value
}

const shapeValueBytes = 4 << 10

func shapeKey(prefix string, id int) string { return fmt.Sprintf("%s/%09d", prefix, id) }

func (w *workload) put(prefix string, id int) {
	value := make([]byte, shapeValueBytes)
	_, _ = w.values.Read(value) // never fails
	w.ops = append(w.ops, kv.Put(shapeKey(prefix, id), value))
	w.sums[shapeKey(prefix, id)] = crc32.ChecksumIEEE(value)
}

// putLinked is like put, but also updates the previous key once per commit. Each table that the
// database writes then overlaps the one before it.
func (w *workload) putLinked(prefix string, id, previous int) {
	if len(w.ops) == 0 {
		w.put(prefix, previous)
	}
	w.put(prefix, id)
}

func (w *workload) delete(prefix string, id int) {
	w.ops = append(w.ops, kv.Delete(shapeKey(prefix, id)))
	delete(w.sums, shapeKey(prefix, id))
}

var shapes = []struct {
	name string
	step func(w *workload, i int)
}{
	{"rising", func(w *workload, i int) { w.putLinked("orders", i+1, i) }},
	{"falling", func(w *workload, i int) { w.putLinked("orders", w.steps-i, w.steps-i+1) }},
	{"rising prefixes", func(w *workload, i int) { w.put(fmt.Sprint("tenant-", w.IntN(5)), i) }},
	{"skewed", func(w *workload, _ int) { w.put("orders", w.IntN(1+w.IntN(1+w.IntN(w.steps)))) }},
	{"rewritten in order", func(w *workload, i int) { w.put("orders", i%(w.steps/3)) }},
	{"queue", func(w *workload, i int) {
		w.putLinked("jobs", i+1, i)
		w.delete("jobs", max(i-w.steps/3, 0))
	}},
}

// slowDisk returns a hook that writes 8 MB a second, in the order of arrival.
func slowDisk() simfs.Hook {
	var mu sync.Mutex
	var free time.Time
	return func(op simfs.Op) error {
		if op.Kind != simfs.OpWrite {
			return nil
		}
		mu.Lock()
		wait := max(time.Until(free), 0) + time.Duration(op.Length)*time.Second/8e6
		free = time.Now().Add(wait)
		mu.Unlock()
		time.Sleep(wait)
		return nil
	}
}

func TestNoShapeOfWritesStallsAStore(t *testing.T) {
	longtest.Skip(t)
	options := testcluster.Options{
		Nodes: 1,
		Seed:  *shapesSeed,
		Config: func(cfg *stele.Config) {
			cfg.MemoryBytes = *shapesMemory << 20
			cfg.JournalBytes = 0 // the default, instead of the rig's tiny size
			cfg.SegmentBytes = 0
		},
	}

	for _, shape := range shapes {
		t.Run(shape.name, func(t *testing.T) {
			testcluster.Run(t, options, func(c *testcluster.Cluster) { runShape(c, shape.step) })
		})
	}
}

// startStore starts a cluster, and opens a store on its first node.
func startStore(c *testcluster.Cluster, cfg kv.Config) (*feature.Fixture, *kv.Store) {
	c.StartAll()
	c.Sleep(10 * time.Second) // for the cluster version
	f := feature.On(c.T, c.Node(0))
	f.Allow(24 * time.Hour)
	store, err := kv.Open(f.Ctx, c.Node(0), "test", cfg)
	require.NoError(f, err)
	return f, store
}

func runShape(c *testcluster.Cluster, step func(*workload, int)) {
	// The history has the same share of the memory as by default, so that the tables have the same layout.
	f, store := startStore(c, kv.Config{HistoryBytes: *shapesMemory << 20 / 16})
	w := &workload{
		Rand:   rand.New(rand.NewPCG(*shapesSeed, 0)),
		values: rand.NewChaCha8([32]byte{}),
		steps:  *shapesMiB * (1 << 20 / shapeValueBytes),
		sums:   map[string]uint32{},
	}
	var slowest time.Duration
	write := func(steps int, step func(*workload, int)) {
		for i := 0; i < steps; {
			for end := min(i+1+w.IntN(128), steps); i < end; i++ {
				step(w, i)
			}

			// A call without a deadline may give up after 30 seconds.
			began := time.Now()
			_, err := store.Commit(f.Within(30*time.Second), w.ops...)
			require.NoError(f, err, "after %d of %d steps", i, steps)
			slowest = max(slowest, time.Since(began))
			w.ops = nil
		}
	}

	// Older keys separate the new ones from those that every commit changes.
	write(w.steps/2, func(w *workload, i int) { w.put("users", i) })

	c.Member(0).FS.SetHook(slowDisk())
	defer c.Member(0).FS.SetHook(nil)
	began := time.Now()
	write(w.steps, step)
	f.Logf("the writes took %v, and the slowest commit %v", time.Since(began), slowest)

	for entry, err := range store.All(f.Ctx, "") {
		require.NoError(f, err)
		require.Equal(f, w.sums[entry.Key], crc32.ChecksumIEEE(entry.Value), entry.Key)
		delete(w.sums, entry.Key)
	}
	require.Zero(f, len(w.sums), "keys are missing")
}
