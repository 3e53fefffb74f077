package postponed

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

const day = 24 * 60 * 60 * 1000

// A replica is a store that can restart.
type replica struct {
	*store
	t    *testing.T
	fs   *simfs.FS
	stop func()
}

func newReplica(t *testing.T) *replica {
	r := &replica{t: t, fs: simfs.New(1), stop: func() {}}
	r.restart()
	t.Cleanup(func() { r.stop() })
	return r
}

func (r *replica) restart() {
	r.stop()

	life, end := context.WithCancel(context.Background())
	env := stores.Env{FS: r.fs, Dir: "db", Fail: func(err error) { r.t.Error(err) }}
	env.Life = life
	env.Logger = zap.NewNop()
	env.Clock = clock.System()
	s, err := Kind(pebblestore.NewMemory(512 << 20)).Open(env)
	require.NoError(r.t, err)

	r.store = s.(*store)
	r.stop = func() {
		end()
		require.NoError(r.t, s.Close())
	}
}

// restoreItself replaces the state by its snapshot.
func (r *replica) restoreItself() {
	snapshot, err := r.Snapshot()
	require.NoError(r.t, err)
	var data bytes.Buffer
	_, err = snapshot.WriteTo(&data)
	require.NoError(r.t, err)
	require.NoError(r.t, snapshot.(io.Closer).Close())

	require.NoError(r.t, r.Restore(&data))
	apply(r.t, r)
}

func (r *replica) view(f func(*pebblestore.Reader)) {
	_, err := pebblestore.View(r.DB, func(reader *pebblestore.Reader) ([]byte, error) {
		f(reader)
		return nil, nil
	})
	require.NoError(r.t, err)
}

// slotFor searches as a queue does.
func (r *replica) slotFor(shelf queuestate.Shelf, offsets ...storage.Offset) queuestate.Slot {
	for {
		response, err := r.Query(r.t.Context(), Search{Shelf: shelf, Offsets: offsets}.Encode())
		require.NoError(r.t, err)
		found, at, err := ReadFound(response)
		require.NoError(r.t, err)
		if found || at == (queuestate.Slot{}) {
			return at
		}
		shelf.Cursor = at
	}
}

// localKeys returns the local keys with their values, in hex.
func (r *replica) localKeys() (lines []string) {
	r.view(func(reader *pebblestore.Reader) {
		reader.Scan(nil, tasksStart, func(key, value []byte) bool {
			lines = append(lines, strings.TrimSpace(fmt.Sprintf("%x %x", key, value)))
			return true
		})
	})
	return lines
}

func trimTo(shelves ...queuestate.Shelf) []byte {
	return command{op: opTrim, parks: 9, shelves: shelves}.encode()
}

func TestGoldenIndex(t *testing.T) {
	r := newReplica(t)
	apply(t, r, puts()[0], puts()[1], Trim(0, state))

	want, err := os.ReadFile("testdata/index-v1.golden")
	require.NoError(t, err)
	require.Equal(t, string(want), strings.Join(r.localKeys(), "\n")+"\n")
}

func TestASearchReadsLittleOfALargeShelf(t *testing.T) {
	const n = 20_000
	r := newReplica(t)
	random := rand.NewChaCha8([32]byte{})
	shelf := queuestate.Shelf{ID: 1}
	body := make([]byte, 100)
	tasks := make([]queuestate.Task, n)
	for i := range tasks {
		_, _ = random.Read(body)
		tasks[i] = task(i)
		tasks[i].Due = queuestate.Millis(1 + random.Uint64()%(30*day))
		tasks[i].Body = string(body)
	}
	tasks[n/2].Due = 31 * day
	for batch := range slices.Chunk(tasks, 1000) {
		apply(t, r, Put(0, 1, shelf, batch))
	}

	r.restart() // which empties the caches
	var read atomic.Int64
	r.fs.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpRead {
			read.Add(op.Length)
		}
		return nil
	})
	require.Equal(t, tasks[n/2].Slot, r.slotFor(shelf, n/2))
	require.Zero(t, r.slotFor(shelf, n, n+1))
	require.Less(t, read.Load(), int64(n*len(body)/4))

	var steps int
	r.view(func(reader *pebblestore.Reader) {
		lookUp(reader, Search{Shelf: shelf, Offsets: []storage.Offset{n / 2}})
		steps = reader.Steps()
	})
	require.Less(t, steps, 15*2*10, "15 buckets, with two seeks in each")
}

func TestTheIndexAgreesWithTheTasks(t *testing.T) {
	r := newReplica(t)
	rng := rand.New(rand.NewPCG(1, 1))
	shelves := []queuestate.Shelf{{ID: 1}, {ID: 2}, {ID: 4}}
	next := tasksStart
	hits := 0
	for range 600 {
		shelf := &shelves[rng.IntN(len(shelves))]
		later := func(bits int) queuestate.Slot {
			return queuestate.Slot{
				Due:    shelf.Cursor.Due + queuestate.Millis(1+rng.Int64N(1<<rng.IntN(bits))),
				Offset: storage.Offset(rng.IntN(20)),
			}
		}

		switch n := rng.IntN(50); {
		case n == 0:
			r.restoreItself()
			next = tasksStart
		case n == 1:
			apply(t, r, command{op: opRewind, parks: 6, shelves: shelves[rng.IntN(2):]}.encode())
		case n < 6:
			apply(t, r, trimTo(shelves...))
		case n < 15:
			shelf.Cursor = later(24)
		default:
			tasks := []queuestate.Task{task(1)}
			tasks[0].Slot = later(32)
			apply(t, r, Put(0, 4+rng.Uint64N(5), *shelf, tasks))
		}
		if !r.indexed.Load() {
			var err error
			next, err = r.backfillStep(next)
			require.NoError(t, err)
			continue
		}

		first := storage.Offset(rng.IntN(20))
		q := Search{Shelf: *shelf, Offsets: []storage.Offset{first, first + 1, first + 5}[:rng.IntN(4)]}
		if rng.IntN(4) == 0 {
			q.Shelf.Cursor = queuestate.Slot{} // a trim has overtaken the search
		}
		var want, got queuestate.Slot
		r.view(func(reader *pebblestore.Reader) {
			_, want = scan(reader, q, searchKeys)
			_, got = lookUp(reader, q)
		})
		require.Equal(t, want, got)
		if got.Due != 0 {
			hits++
		}
	}
	require.Greater(t, hits, 100)
}

func TestTheIndexShrinksWithTheTasks(t *testing.T) {
	const (
		waiting = 10
		others  = 3 // local keys that are no entries
	)
	r := newReplica(t)
	shelf := queuestate.Shelf{ID: 1}
	for today := range queuestate.Millis(100) {
		tasks := []queuestate.Task{task(int(today))}
		tasks[0].Due = (today + waiting) * day
		shelf.Cursor.Due = today * day
		apply(t, r, Put(0, 1, shelf, tasks), trimTo(shelf))
		require.LessOrEqual(t, len(r.localKeys()), others+3*waiting)
	}

	shelf.Cursor.Due += waiting*day + 1
	apply(t, r, trimTo(shelf))
	require.Len(t, r.localKeys(), others)
}

func TestTasksOfAnEarlierReleaseAreFoundAndIndexed(t *testing.T) {
	for name, before := range map[string][][]byte{"upgrade": nil, "upgrade after a rollback": puts()} {
		r := newReplica(t)
		shelf := queuestate.Shelf{ID: 2}
		for _, command := range before {
			apply(t, r, command)
		}
		require.NoError(t, r.Write(func(w pebblestore.Writer) { w.Set(taskKey(0, shelf.ID, task(9).Slot), []byte{2, 1, '9'}) }))
		require.NoError(t, r.DB.Commit([]byte("earlier release")))

		r.restart()
		require.Equal(t, task(9).Slot, r.slotFor(shelf, 9), name)

		r.Run(t.Context()) // without a topic, it ends with the backfill
		r.restart()
		require.True(t, r.indexed.Load(), name)
		require.Equal(t, task(9).Slot, r.slotFor(shelf, 9), name)
		position, err := r.Position()
		require.NoError(t, err)
		require.Equal(t, "earlier release", string(position), name)
	}
}

func TestTheBackfillCommitsNoCommand(t *testing.T) {
	r := newReplica(t)
	apply(t, r, puts()[0])
	r.restoreItself()

	_, err := r.Apply(rsm.Entry{Command: puts()[1]})
	require.NoError(t, err)
	_, err = r.backfillStep(tasksStart)
	require.NoError(t, err)
	require.Zero(t, r.slotFor(queuestate.Shelf{ID: 2}, 3))
}
