package kvstate

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// openStore opens a store whose cache takes 1 MiB.
func openStore(t testing.TB, fs storage.FS, dir string) stores.Store {
	return openWithMemory(t, fs, dir, pebblestore.NewMemory(128<<20))
}

func openWithMemory(t testing.TB, fs storage.FS, dir string, memory *pebblestore.Memory) stores.Store {
	env := stores.Env{FS: fs, Dir: dir}
	env.Life, env.Logger, env.Clock = t.Context(), zap.NewNop(), clock.System()
	s, err := Kind(memory).Open(env)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

func snapshotOf(t testing.TB, s stores.Store) []byte {
	require.NoError(t, s.Commit([]byte("position")))
	source, err := s.Snapshot()
	require.NoError(t, err)
	var b bytes.Buffer
	_, err = source.WriteTo(&b)
	require.NoError(t, err)
	require.NoError(t, source.(io.Closer).Close())
	return b.Bytes()
}

// One copy commits each command. Another commits at random, and is restored from the first.
func TestCopiesAgreeWithAModel(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	a, b := openStore(t, simfs.New(1), "db"), openStore(t, simfs.New(2), "db")
	model := map[string]Item{}
	for offset := range storage.Offset(1000) {
		e := rsm.Entry{Offset: offset, Epoch: uint32(offset / 400), Time: time.UnixMilli(int64(offset) + rng.Int64N(20))}
		c, next, want := Command{Type: CommandCommit}, maps.Clone(model), StatusOK
		switch {
		case offset == 0:
			c = Command{Type: CommandConfigure, HistoryBytes: MinHistory}
		case rng.IntN(5) == 0:
			c.Type = CommandExpire
			maps.DeleteFunc(next, func(_ string, it Item) bool { return it.Expiry != 0 && it.Expiry <= e.Time.UnixMilli() })
		case rng.IntN(20) == 0:
			c = Command{Type: CommandDeleteRange, First: fmt.Sprint(rng.IntN(8)), End: fmt.Sprint(rng.IntN(9))}
			maps.DeleteFunc(next, func(key string, _ Item) bool { return key >= c.First && key < c.End })
		default:
			for range 1 + rng.IntN(3) {
				op := Op{Action: Action(rng.IntN(3)), Conditional: rng.IntN(3) == 0, Key: fmt.Sprint(rng.IntN(8)), Value: fmt.Append(nil, offset)}
				op.Revision = model[op.Key].Revision
				if op.Conditional && rng.IntN(4) == 0 {
					op.Revision, want = op.Revision+1, StatusConflict
				}
				it := Item{Action: ActionPut, Revision: stores.Revision(e.Epoch, offset), Key: op.Key, Value: op.Value}
				if op.TTL = max(rng.Int64N(40)-20, 0); op.TTL > 0 {
					it.Expiry = e.Time.UnixMilli() + op.TTL
				}
				c.Ops = append(c.Ops, op)
				if op.Action == ActionPut {
					next[op.Key] = it
				} else if op.Action == ActionDelete {
					delete(next, op.Key)
				}
			}
		}
		e.Command = c.Encode()
		if want == StatusOK {
			model = next
		}
		result, err := a.Apply(e)
		require.NoError(t, err)
		require.Equal(t, want, Status(result[0]))
		other, err := b.Apply(e)
		require.NoError(t, err)
		require.Equal(t, result, other)
		require.NoError(t, a.Commit([]byte("position")))
		if rng.IntN(50) == 0 {
			state := snapshotOf(t, a)
			require.Equal(t, state, snapshotOf(t, b))
			require.Less(t, len(state), 3*MinHistory, "the history is trimmed")
			require.NoError(t, b.Restore(bytes.NewReader(state)))
		}

		response, err := a.Query(t.Context(), Request{Type: RequestList, Limit: 10}.Encode())
		require.NoError(t, err)
		page, err := DecodeResponse(response)
		require.NoError(t, err)
		got := map[string]Item{}
		for _, it := range page.Items {
			got[it.Key] = it
		}
		require.Equal(t, model, got)
		require.EqualValues(t, len(model), a.(*store).keys.Load())
	}
}

// The keys are so long that they overflow both the cache and the memtable.
func TestRevisionsOutliveTheirCache(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	s, model := openStore(t, simfs.New(1), "db").(*store), map[string]uint64{}
	apply := func(offset storage.Offset, ops []Op) {
		result, err := s.Apply(rsm.Entry{Offset: offset, Command: Command{Type: CommandCommit, Ops: ops}.Encode()})
		require.NoError(t, err)
		require.Equal(t, StatusOK, Status(result[0]), "offset %d", offset)
	}
	empty := snapshotOf(t, s)
	for offset := range storage.Offset(60) {
		ops := make([]Op, 1+rng.IntN(2)*40)
		for i := range ops {
			key := fmt.Sprintf("%-4000d", rng.IntN(500))
			ops[i] = Op{Action: ActionPut + Action(rng.IntN(4)/3), Conditional: true, Revision: model[key], Key: key}
		}
		apply(offset, ops)
		for _, op := range ops {
			model[op.Key] = stores.Revision(0, offset)
			if op.Action == ActionDelete {
				delete(model, op.Key)
			}
		}
		require.EqualValues(t, len(model), s.meta.keys)
		require.LessOrEqual(t, len(s.versions.byKey)*4000, s.CacheBytes())
		if rng.IntN(3) == 0 {
			require.NoError(t, s.Commit([]byte("position")))
		}
	}

	apply(60, []Op{{Action: ActionPut, Key: "cached"}})
	require.NoError(t, s.Restore(bytes.NewReader(empty)))
	apply(0, []Op{{Action: ActionCheck, Conditional: true, Key: "cached"}})
}

// A restore may raise append times.
func TestACheckedCommandIgnoresItsAppendTime(t *testing.T) {
	for now, want := range map[int64]Status{99: StatusOK, 100: StatusOverdue} {
		for _, appended := range []int64{1, 1000} {
			s := openStore(t, simfs.New(1), "db")
			put := Command{Type: CommandCommit, Ops: []Op{{Action: ActionPut, Key: "k", TTL: 100}}}
			_, err := s.Apply(rsm.Entry{Command: put.Encode(), Time: time.UnixMilli(0)})
			require.NoError(t, err)

			op := Op{Action: ActionPut, Key: "k", Conditional: true, Revision: stores.Revision(0, 0)}
			update := Command{Type: CommandCommit, Ops: []Op{op}, Checked: true, Now: now}
			result, err := s.Apply(rsm.Entry{Command: update.Encode(), Offset: 1, Time: time.UnixMilli(appended)})
			require.NoError(t, err)
			require.Equal(t, want, Status(result[0]))
		}
	}
}

// Every replica makes this check for every write.
func TestTheCheckForOverdueKeysDoesNotAllocate(t *testing.T) {
	s := openStore(t, simfs.New(1), "db").(*store)
	put := Command{Type: CommandCommit, Ops: []Op{{Action: ActionPut, Key: "k"}}}

	require.Zero(t, testing.AllocsPerRun(100, func() {
		if found, err := s.findOverdue(put); found != nil || err != nil {
			t.Error(found, err)
		}
	}))
}

func FuzzFormats(f *testing.F) {
	s := openStore(f, simfs.New(1), "db")
	command := Command{Type: CommandCommit, Ops: []Op{{ActionPut, true, 0, 2, "a", []byte("v")}}}.Encode()
	request := Request{Type: RequestWatch, First: "a", End: "b", Limit: 3, Wait: time.Millisecond}.Encode()
	_, err := s.Apply(rsm.Entry{Command: command, Offset: 4, Time: time.UnixMilli(7)})
	require.NoError(f, err)
	state := snapshotOf(f, s)
	response, err := s.Query(f.Context(), request)
	require.NoError(f, err)
	golden, err := os.ReadFile("testdata/version1.golden")
	require.NoError(f, err)
	require.Equal(f, string(golden), fmt.Sprintf("command %x\nrequest %x\nresponse %x\nsnapshot %s\n", command, request, response, hex.EncodeToString(state)))
	expire := Command{Type: CommandExpireBy, Ops: []Op{{Key: "a", Revision: 5}}, Now: 300}.Encode()
	require.Equal(f, "0104000100000500016100ac02", hex.EncodeToString(expire))
	deleteRange := Command{Type: CommandDeleteRange, First: "a", End: "b"}.Encode()
	require.Equal(f, "0105000001610162", hex.EncodeToString(deleteRange))
	getMany := Request{Type: RequestGetMany, Keys: []string{"a", "bc"}}.Encode()
	require.Equal(f, "01050000000000020161026263", hex.EncodeToString(getMany))
	age, mark := Command{Type: CommandAge, Now: 300}.Encode(), ageMark{5, 300}.encode()
	require.Equal(f, "01060000ac02 0105ac02", fmt.Sprintf("%x %x", age, mark))
	checked := Command{Type: CommandDeleteRange, First: "a", End: "b", Checked: true, Now: 300}.Encode()
	require.Equal(f, "0185000001610162ac02", hex.EncodeToString(checked))
	for _, data := range [][]byte{command, checked, age, mark, expire, deleteRange, request, getMany, response, s.(*store).meta.encode()} {
		f.Add(data)
	}
	for _, data := range slices.Concat(slices.Concat(guestSamples()), slices.Concat(samplesOfVersion13())) {
		f.Add(data)
	}
	offset := storage.Offset(4)
	f.Fuzz(func(t *testing.T, data []byte) {
		offset++
		_, err := s.Apply(rsm.Entry{Command: data, Offset: offset, Time: time.UnixMilli(int64(offset))})
		require.NoError(t, err)
		require.NoError(t, s.Commit([]byte("position")))
		if c, err := decodeCommand(data); err == nil {
			require.Equal(t, data, c.Encode())
		}
		if q, err := decodeRequest(data); err == nil {
			require.Equal(t, data, q.Encode())
			q.Wait = 0
			_, err := s.Query(t.Context(), q.Encode())
			require.NoError(t, err)
		}
		if r, err := DecodeResponse(data); err == nil {
			require.Equal(t, data, r.encode())
		}
		if a, err := decodeAgeMark(data); err == nil {
			require.Equal(t, data, a.encode())
		}
		if m, err := decodeMeta(data); err == nil {
			require.Equal(t, data, m.encode())
		}
	})
}

// BenchmarkApply writes 128 bytes to one of a million keys, and commits every 32 commands.
func BenchmarkApply(b *testing.B) {
	s, value := openStore(b, storage.DiskFS(), b.TempDir()), make([]byte, 128)
	rng := rand.NewChaCha8([32]byte{})
	for offset := storage.Offset(0); b.Loop(); offset++ {
		_, _ = rng.Read(value)
		c := Command{Type: CommandCommit, Ops: []Op{{Action: ActionPut, Key: fmt.Sprint(rng.Uint64() % 1e6), Value: value}}}
		_, err := s.Apply(rsm.Entry{Offset: offset, Command: c.Encode()})
		if err == nil && offset%32 == 0 {
			err = s.Commit([]byte("position"))
		}
		if err != nil {
			b.Fatal(err)
		}
	}
}
