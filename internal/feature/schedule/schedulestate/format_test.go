package schedulestate

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden file")

func samples() [][]byte {
	a, b := storage.Incarnation{1}, storage.Incarnation{2}
	r := topic.Record{Key: []byte("k"), Headers: []topic.Header{{Key: "h", Value: []byte("v")}}, Timestamp: time.UnixMilli(7)}
	item := func(id string, at, delay uint64) Item {
		return Item{ID: id, Topic: Topic{a, 1}, At: at, Delay: delay, Record: r}
	}
	return [][]byte{
		command{op: opAdd, now: 1000, items: []Item{item("a", 1500, 0), item("b", 0, 600), item("", 1700, 0)}}.encode(),
		Add([]Item{item("c", 9000, 0), item("d", 9000, 0)}),
		Cancel("c"),
		command{op: opFire, now: 2000, topics: []Topic{{a, 2}}}.encode(),
		Cancel("a"),
		command{op: opSettle, discarded: true, progress: []Progress{{a, topic.PartitionOf(r.Key, 2), copystate.Mark{Sequence: 3<<markShift + 1}}}}.encode(),
		Rebind([]Progress{{a, topic.PartitionOf(r.Key, 2), copystate.Mark{Sequence: 3<<markShift + 2}}}, []Move{{a, b}}),
	}
}

func open(t testing.TB) stores.Store {
	env := stores.Env{FS: simfs.New(1), Dir: "db", Fail: func(error) {}}
	env.Logger, env.Life = zap.NewNop(), context.Background()
	s, err := Kind(pebblestore.NewMemory(32 << 20)).Open(env)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

func apply(t testing.TB, s stores.Store, offset int, command []byte) []byte {
	result, err := s.Apply(rsm.Entry{Command: command, Offset: storage.Offset(offset), Time: time.UnixMilli(900)})
	require.NoError(t, err)
	require.NoError(t, s.Commit([]byte{1}))
	return result
}

func TestGoldenFormats(t *testing.T) {
	checkGolden(t, "testdata/formats-v1.golden", samples(), Totals{Waiting: 1, Due: 1, Delivered: 1, Canceled: 1, Discarded: 1})
	checkGolden(t, "testdata/recurring-v1.golden", recurSamples(), Totals{Waiting: 2})
}

// checkGolden applies commands, which must leave an item with the ID "d".
func checkGolden(t *testing.T, path string, commands [][]byte, counts Totals) {
	s := open(t)
	var got bytes.Buffer
	for i, command := range commands {
		fmt.Fprintf(&got, "command %x: %x\n", command, apply(t, s, i, command))
	}
	totals, err := s.Query(t.Context(), nil)
	require.NoError(t, err)
	require.Equal(t, counts.append(nil), totals)
	item, err := s.Query(t.Context(), []byte("d"))
	require.NoError(t, err)
	snapshot, err := s.Snapshot()
	require.NoError(t, err)
	var state bytes.Buffer
	_, err = snapshot.WriteTo(&state)
	require.NoError(t, err)
	require.NoError(t, snapshot.(io.Closer).Close())
	fmt.Fprintf(&got, "totals %x\nitem %x\nsnapshot %x\n", totals, item, state.Bytes())

	if *rewrite {
		require.NoError(t, os.WriteFile(path, got.Bytes(), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), got.String(), "a changed format needs a new version")
}

var fireAll = command{op: opFireAll, now: 2000, wall: OnWall(7000), named: []slot{{5901, 7}}}

func TestOneCommandFiresBothKindsOfTimerInOrder(t *testing.T) {
	require.Equal(t, "0106d00f00d8b6808080808004018d2e07", fmt.Sprintf("%x", fireAll.encode()))
	s, to := open(t), Topic{storage.Incarnation{1}, 1}
	apply(t, s, 0, Add([]Item{
		{ID: "1", Topic: to, Delay: 100}, {ID: "3", Topic: to, Delay: 300}, {ID: "2", Topic: to, At: OnWall(6101)},
		{ID: "0", Topic: to, At: OnWall(10)}, {ID: "late", Topic: to, At: OnWall(7001)}, {ID: "4", Topic: to, Delay: 5000},
		{ID: "later", Topic: to, Delay: 5000},
	}))
	var order string
	_, err := view(s.(*store).DB, func(t *tables) bool {
		for _, tm := range t.due(new(t.header()), fireAll) {
			order += tm.id
		}
		return true
	})
	require.NoError(t, err)
	require.Equal(t, "01234", order)
	apply(t, s, 1, fireAll.encode())
	h, err := view(s.(*store).DB, (*tables).header)
	require.NoError(t, err)
	require.Equal(t, "020500000008d00f8d2e07d9b680808080800406", fmt.Sprintf("%x", h.encode()))
}

func FuzzCommand(f *testing.F) {
	s, offset := open(f), 0
	for _, command := range slices.Concat(samples(), [][]byte{fireAll.encode()}, recurSamples(), inheritSamples()) {
		f.Add(command)
		f.Add(command[:len(command)-1])
	}
	f.Add(gapSamples()[1])
	f.Add(Commit([]Item{{ID: "a"}, {Topic: Topic{storage.Incarnation{1}, 2}}, {ID: "b", Topic: Topic{storage.Incarnation{1}, 2}, Delay: 5}}, 0))
	f.Add(Clear())
	f.Fuzz(func(t *testing.T, data []byte) {
		_, _ = ReadItem(data)
		_, _ = ReadTotals(data)
		c, err := decodeCommand(data)
		offset++
		require.Equal(t, err != nil, apply(t, s, offset, data) == nil)
		if err == nil {
			again, err := decodeCommand(c.encode())
			require.NoError(t, err)
			require.Equal(t, c, again)
		}
	})
}
