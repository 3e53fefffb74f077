package postponed

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden file")

func open(t testing.TB) stores.Store {
	env := stores.Env{FS: simfs.New(1), Dir: "db", Fail: func(error) {}}
	env.Logger, env.Life = zap.NewNop(), context.Background()
	s, err := Kind(pebblestore.NewMemory(32 << 20)).Open(env)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

func apply(t testing.TB, s stores.Store, commands ...[]byte) {
	for _, command := range commands {
		_, err := s.Apply(rsm.Entry{Command: command})
		require.NoError(t, err)
	}
	require.NoError(t, s.Commit([]byte{1}))
}

func task(n int) queuestate.Task {
	return queuestate.Task{Slot: queuestate.Slot{Due: queuestate.Millis(10 * n), Offset: storage.Offset(n)}, Attempts: 1, Body: fmt.Sprint(n)}
}

// state has given up shelf 1, and has taken back task 2 of shelf 2.
var state = &queuestate.State{Parks: 3, Queues: []*queuestate.Queue{{}, {Shelf: queuestate.Shelf{ID: 2, Cursor: task(2).Slot}}}}

func puts() [][]byte {
	return [][]byte{
		Put(0, 1, queuestate.Shelf{ID: 1}, []queuestate.Task{task(1)}),
		Put(0, 3, queuestate.Shelf{ID: 2}, []queuestate.Task{task(2), task(3)}),
		Put(0, 4, queuestate.Shelf{ID: 2}, []queuestate.Task{task(4)}),
		Put(0, 5, queuestate.Shelf{ID: 5}, []queuestate.Task{task(5)}),
		Put(1, 9, queuestate.Shelf{ID: 1}, []queuestate.Task{task(6)}),
	}
}

func TestTrimKeepsLaterTasksAndRewindDoesNot(t *testing.T) {
	s := open(t)
	stored := func() (bodies string) {
		for _, shelf := range [][2]uint64{{0, 1}, {0, 2}, {0, 5}, {1, 1}} {
			q := Query{Partition: uint32(shelf[0]), Shelf: queuestate.Shelf{ID: shelf[1]}, Now: 100, Tasks: 10, Bytes: 100}
			response, err := s.Query(t.Context(), q.Encode())
			require.NoError(t, err)
			tasks, next, err := ReadResponse(response)
			require.NoError(t, err)
			require.Zero(t, next)
			for _, task := range tasks {
				bodies += task.Body
			}
		}
		return bodies
	}
	apply(t, s, append(puts(), puts()...)...)
	require.Equal(t, "123456", stored())
	apply(t, s, Trim(0, state))
	require.Equal(t, "3456", stored())
	apply(t, s, Rewind(0, state))
	require.Equal(t, "36", stored())
}

var query = Query{Shelf: queuestate.Shelf{ID: 2, Cursor: task(2).Slot}, Now: 35, Tasks: 10, Bytes: 100}

func TestGoldenFormats(t *testing.T) {
	s := open(t)
	apply(t, s, puts()...)
	response, err := s.Query(t.Context(), query.Encode())
	require.NoError(t, err)
	snapshot, err := s.Snapshot()
	require.NoError(t, err)
	var stored bytes.Buffer
	_, err = snapshot.WriteTo(&stored)
	require.NoError(t, err)
	require.NoError(t, snapshot.(io.Closer).Close())
	got := fmt.Sprintf("put %x\ntrim %x\nrewind %x\nquery %x\nresponse %x\nsnapshot %x\n",
		puts()[1], Trim(0, state), Rewind(0, state), query.Encode(), response, stored.Bytes())

	const path = "testdata/formats-v1.golden"
	if *rewrite {
		require.NoError(t, os.WriteFile(path, []byte(got), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), got, "a changed format needs a new version")
}

func TestSearchContinuesAtItsCursor(t *testing.T) {
	s, q := open(t), Search{Shelf: queuestate.Shelf{ID: 2, Cursor: task(1).Slot}, Offsets: []storage.Offset{0, searchKeys + 5}}
	require.Equal(t, "0200020a010200a59c01", fmt.Sprintf("%x", q.Encode()))
	var tasks []queuestate.Task
	for n := range searchKeys + 10 {
		tasks = append(tasks, task(n))
	}
	for batch := range slices.Chunk(tasks, queuestate.MaxUnsettled) {
		apply(t, s, Put(0, 2, q.Shelf, batch))
	}
	next := func() string {
		response, err := s.Query(t.Context(), q.Encode())
		require.NoError(t, err)
		_, q.Shelf.Cursor, err = ReadFound(response)
		require.NoError(t, err)
		return fmt.Sprintf("%x", response)
	}
	require.Equal(t, []string{"01f29a0ca59c01", "000000"}, []string{next(), next()})

	s.(*store).indexed.Store(false)
	q.Shelf.Cursor = task(1).Slot
	require.Equal(t, []string{"00ca9a0ca19c01", "01f29a0ca59c01", "000000"}, []string{next(), next(), next()})
}

func FuzzFormats(f *testing.F) {
	s := open(f)
	for _, data := range append(puts(), Trim(0, state), Rewind(0, state), query.Encode(), lowest.Encode(), Search{Offsets: []storage.Offset{3}}.Encode()) {
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		apply(t, s, data)
		_, err := s.Query(t.Context(), data)
		require.NoError(t, err)
		_, _, _ = ReadResponse(data)
		_, _, _ = ReadFound(data)
		if c, err := decodeCommand(data); err == nil {
			require.Equal(t, data, c.encode())
		}
	})
}
