package kvstate

import (
	"bytes"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/storage"
)

// A versionModel has the versions of the keys that exist.
type versionModel map[string]keyVersion

// step returns a random command for e, applies it to the model, and says how it must end.
func (m versionModel) step(rng *rand.Rand, e rsm.Entry) (Command, Status) {
	now := e.Time.UnixMilli()
	key := func() string { return fmt.Sprint(rng.IntN(10)) }

	switch n := rng.IntN(30); {
	case n < 8:
		maps.DeleteFunc(m, func(_ string, v keyVersion) bool { return hasPassed(v.expiry, now) })
		return Command{Type: CommandExpire}, StatusOK
	case n == 8:
		c := Command{Type: CommandDeleteRange, First: key(), End: key()}
		maps.DeleteFunc(m, func(key string, _ keyVersion) bool { return key >= c.First && key < c.End })
		return c, StatusOK
	}

	c := Command{Type: CommandCommit}
	for range 1 + rng.IntN(6) {
		op := Op{Action: ActionPut, Key: key()}
		switch n := rng.IntN(40); {
		case n < 4:
			op.Action = ActionDelete
		case n < 6:
			op.TTL = 1 + rng.Int64N(4)
		case n < 10:
			op.Action = Action(rng.IntN(3))
			op.Conditional = true
			op.Revision = m[op.Key].revision + rng.Uint64N(2)
		}
		c.Ops = append(c.Ops, op)
	}
	if slices.ContainsFunc(c.Ops, func(op Op) bool { return op.Conditional && op.Revision != m[op.Key].revision }) {
		return c, StatusConflict
	}

	for _, op := range c.Ops {
		v := keyVersion{revision: stores.Revision(0, e.Offset)}
		if op.TTL > 0 {
			v.expiry = now + op.TTL
		}
		if op.Action == ActionPut {
			m[op.Key] = v
		} else if op.Action == ActionDelete {
			delete(m, op.Key)
		}
	}
	return c, StatusOK
}

// One copy knows every version. The other keeps losing them, so that it relies on knowing which keys exist.
// Both sometimes return to an earlier snapshot.
func TestSkippedLookupsChangeNothing(t *testing.T) {
	for seed := range uint64(4) {
		rng := rand.New(rand.NewPCG(seed, 0))
		exact := openStore(t, simfs.New(1), "db").(*store)
		skipping := openStore(t, simfs.New(2), "db").(*store)
		model, earlierModel := versionModel{}, versionModel{}
		earlier := snapshotOf(t, exact)
		skipped := 0

		for offset := range storage.Offset(1000) {
			e := rsm.Entry{Offset: offset, Time: time.UnixMilli(int64(offset))}
			c, status := model.step(rng, e)
			e.Command = c.Encode()

			v := &skipping.versions
			if v.present.IsZero() && rng.IntN(5) == 0 {
				v.trackPresence(skipping.DB)
			}
			if rng.IntN(2) == 0 {
				require.NoError(t, skipping.Prepare(slices.Values([][]byte{e.Command})))
			}
			for range rng.IntN(10) {
				v.evict()
			}

			want, err := exact.Apply(e)
			require.NoError(t, err)
			got, err := skipping.Apply(e)
			require.NoError(t, err)
			require.Equal(t, want, got, "seed %d, offset %d", seed, offset)
			require.Equal(t, status, Status(got[0]), "seed %d, offset %d", seed, offset)
			require.EqualValues(t, len(model), skipping.meta.keys, "seed %d, offset %d", seed, offset)
			uncached, _ := v.missing(c.Ops, true)
			skipped += len(uncached)

			switch rng.IntN(60) {
			case 0, 1, 2:
				earlier = snapshotOf(t, exact)
				earlierModel = maps.Clone(model)
				require.Equal(t, earlier, snapshotOf(t, skipping), "seed %d, offset %d", seed, offset)
			case 3:
				model = maps.Clone(earlierModel)
				require.NoError(t, exact.Restore(bytes.NewReader(earlier)))
				require.NoError(t, skipping.Restore(bytes.NewReader(earlier)))
			}
		}
		require.Greater(t, skipped, 100)
	}
}

// A putter applies puts of 120 random bytes, in batches as a replica does.
type putter struct {
	t      testing.TB
	s      *store
	random *rand.ChaCha8
	offset storage.Offset
}

const putsPerBatch = 125

func newPutter(t testing.TB, fs storage.FS, dir string, budget int64) *putter {
	return &putter{
		t:      t,
		s:      openWithMemory(t, fs, dir, pebblestore.NewMemory(budget)).(*store),
		random: rand.NewChaCha8([32]byte{}),
	}
}

func (p *putter) apply(commands ...[]byte) {
	require.NoError(p.t, p.s.Prepare(slices.Values(commands)))
	for _, command := range commands {
		p.offset++
		if _, err := p.s.Apply(rsm.Entry{Offset: p.offset, Command: command}); err != nil {
			p.t.Fatal(err)
		}
	}
	require.NoError(p.t, p.s.Commit([]byte("position")))
}

// putBatch adds keys in no order until the store has the given number, and from then on overwrites random ones.
func (p *putter) putBatch(keys uint64) {
	value := make([]byte, 120)
	commands := make([][]byte, putsPerBatch)
	for i := range commands {
		key := p.s.meta.keys + uint64(i)
		if key >= keys {
			key = p.random.Uint64() % keys
		}

		_, _ = p.random.Read(value)
		op := Op{Action: ActionPut, Key: fmt.Sprintf("%016x", key*0x9e3779b97f4a7c15), Value: value}
		commands[i] = Command{Type: CommandCommit, Ops: []Op{op}}.Encode()
	}
	p.apply(commands...)
}

func TestALargePutAllocatesOnlyItsBatch(t *testing.T) {
	const size = 512 << 10
	p := newPutter(t, simfs.New(1), "store", 512<<20)
	command := Command{Type: CommandCommit, Ops: []Op{{Action: ActionPut, Key: "large", Value: make([]byte, size)}}}.Encode()

	// Flushes allocate at the same time, and pools can lose their contents, so the best of several puts counts.
	least := uint64(math.MaxUint64)
	for range 16 {
		var before, after runtime.MemStats
		p.offset++
		runtime.ReadMemStats(&before)
		_, err := p.s.Apply(rsm.Entry{Offset: p.offset, Command: command})
		runtime.ReadMemStats(&after)

		require.NoError(t, err)
		require.NoError(t, p.s.Commit([]byte("position")))
		least = min(least, after.TotalAlloc-before.TotalAlloc)
	}

	// The batch has the value under its key and in the history.
	require.Less(t, least, uint64(2*size+size/2))
}

// A tableCounter counts the writes to tables.
type tableCounter struct {
	storage.FS
	bytes, calls atomic.Int64
}

func (c *tableCounter) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := c.FS.Create(name, category)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return countedTable{f, c}, nil
}

type countedTable struct {
	vfs.File
	counter *tableCounter
}

func (f countedTable) Write(b []byte) (int, error) {
	f.counter.bytes.Add(int64(len(b)))
	f.counter.calls.Add(1)
	return f.File.Write(b)
}

// This is BenchmarkOverwrite with a 64th of its keys, memory and history.
func TestCostOfPutsIntoAFilledStore(t *testing.T) {
	const scale, keys, puts = 64, 1_000_000 / 64, 30_000

	virtual.Test(t, func(t *testing.T) {
		fs := &tableCounter{FS: simfs.New(1)}
		p := newPutter(t, fs, "db", 512<<20/scale)
		p.apply(Command{Type: CommandConfigure, HistoryBytes: defaultHistory / scale}.Encode())
		put := func(n int) {
			for range n / putsPerBatch {
				p.putBatch(keys)
				synctest.Wait() // for compactions, so that the counts do not depend on the machine
			}
		}

		put(keys)
		fs.bytes.Store(0)
		fs.calls.Store(0)
		put(puts)
		require.EqualValues(t, keys, p.s.meta.keys)

		t.Logf("%d bytes per put, %d per write", fs.bytes.Load()/puts, fs.bytes.Load()/fs.calls.Load())
		require.Less(t, fs.bytes.Load()/puts, int64(800), "bytes per put")
		require.Greater(t, fs.bytes.Load()/fs.calls.Load(), int64(16<<10), "bytes per system call")

		clear(p.s.versions.byKey)
		p.putBatch(keys)
		require.Less(t, len(p.s.versions.byKey), putsPerBatch/4, "keys that were looked up")
	})
}
