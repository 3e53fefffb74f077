package pebblestore

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

// A fixture is a database on a simulated disk.
type fixture struct {
	*DB
	t        testing.TB
	stopNode func()
	failures chan error
}

func envOf(t testing.TB, fs *simfs.FS, dir string) (stores.Env, fixture) {
	f := fixture{t: t, failures: make(chan error, 1)}
	env := stores.Env{FS: fs, Dir: dir, Fail: func(err error) { f.failures <- err }}
	env.Logger = zap.NewNop()
	env.Life, f.stopNode = context.WithCancel(t.Context())
	return env, f
}

func tryOpen(t testing.TB, fs *simfs.FS) (f fixture, err error) {
	env, f := envOf(t, fs, "db")
	f.DB, err = Open(env, NewMemory(32<<20))
	return f, err
}

func open(t testing.TB, fs *simfs.FS) fixture {
	f, err := tryOpen(t, fs)
	require.NoError(t, err)
	return f
}

func (f fixture) closeWithNode() error { f.stopNode(); return f.Close() }

// fill sets n keys to a value, without committing.
func (f fixture) fill(n int, value string) {
	_, err := Update(f.DB, func(b *Batch) (struct{}, error) {
		for i := range n {
			b.Set(fmt.Appendf(nil, "k%04d", i), []byte(value))
		}
		return struct{}{}, nil
	})
	require.NoError(f.t, err)
}

func (f fixture) content() (map[string]string, error) {
	return View(f.DB, func(r *Reader) (map[string]string, error) {
		all := map[string]string{}
		r.Scan(nil, nil, func(key, value []byte) bool { all[string(key)] = string(value); return true })
		return all, nil
	})
}

func (f fixture) mustContent() map[string]string {
	all, err := f.content()
	require.NoError(f.t, err)
	return all
}

func (f fixture) snapshot(meanwhile func()) []byte {
	s, err := f.Snapshot()
	require.NoError(f.t, err)
	meanwhile()
	var b bytes.Buffer
	_, err = s.WriteTo(&b)
	require.NoError(f.t, err)
	require.NoError(f.t, s.(io.Closer).Close())
	return b.Bytes()
}

func TestCommitIsAtomicAndSurvivesClose(t *testing.T) {
	fs := simfs.New(1)
	db := open(t, fs)
	db.fill(1, "a")
	own, err := Update(db.DB, func(b *Batch) ([]byte, error) { return b.Get([]byte("k0000")), nil })
	require.NoError(t, err)
	require.Equal(t, "a", string(own))
	require.Empty(t, db.mustContent())
	require.NoError(t, db.Commit([]byte("1")))
	db.fill(2, "uncommitted")
	require.NoError(t, db.closeWithNode())

	db = open(t, fs)
	require.Equal(t, map[string]string{"k0000": "a", string(positionKey): "1"}, db.mustContent())
	require.NoError(t, db.Close())
	require.Nil(t, db.batch)
}

func TestRestoreReplacesAllOrLeavesNoPosition(t *testing.T) {
	source := open(t, simfs.New(1))
	source.fill(600, strings.Repeat("x", 1000))
	require.NoError(t, source.Commit([]byte("1")))
	want := source.mustContent()
	data := source.snapshot(func() {
		source.fill(700, "later")
		require.NoError(t, source.Commit([]byte("2")))
	})
	require.NoError(t, source.Close())

	fs := simfs.New(2)
	db := open(t, fs)
	db.fill(900, "old")
	require.NoError(t, db.Commit([]byte("0")))
	require.ErrorIs(t, db.Restore(bytes.NewReader(data[:len(data)-1])), io.ErrUnexpectedEOF)
	require.NoError(t, db.closeWithNode())
	db = open(t, fs)
	require.Empty(t, db.mustContent())

	db.fill(900, "old")
	require.NoError(t, db.Commit([]byte("0")))
	require.NoError(t, db.Restore(bytes.NewReader(data)))
	require.NoError(t, db.Commit([]byte("1")))
	require.Equal(t, want, db.mustContent())
	require.NoError(t, db.Close())
}

func TestFailedWriteStopsOnlyTheStore(t *testing.T) {
	fs := simfs.New(1)
	db := open(t, fs)
	db.fill(1, "a")
	require.NoError(t, db.Commit([]byte("1")))
	fs.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpWrite {
			return syscall.ENOSPC
		}
		return nil
	})
	require.ErrorIs(t, db.closeWithNode(), syscall.ENOSPC)
	fs.SetHook(nil)
	require.NoError(t, open(t, fs).Close())
}

func TestCorruptionIsDamage(t *testing.T) {
	for _, part := range []string{".sst", "MANIFEST"} {
		fs := simfs.New(1)
		db := open(t, fs)
		db.fill(1000, "a")
		require.NoError(t, db.Commit([]byte("1")))
		require.NoError(t, db.closeWithNode())
		names, err := fs.List(stores.SharedDir)
		require.NoError(t, err)
		for _, name := range names {
			if part == ".sst" && strings.HasSuffix(name, part) {
				require.NoError(t, fs.ZeroPage(stores.SharedDir+"/"+name, 0))
			} else if strings.HasPrefix(name, part) {
				require.NoError(t, fs.Remove(stores.SharedDir+"/"+name))
			}
		}
		if db, err = tryOpen(t, fs); err == nil {
			_, _ = db.content()
			err = db.Close()
		}
		require.ErrorIs(t, err, stores.ErrDamaged, part)
		db = open(t, fs)
		require.Empty(t, db.mustContent(), "the damaged database was removed")
		require.NoError(t, db.Close())
	}
}

func FuzzSnapshot(f *testing.F) {
	golden := []byte("\x01\x05k0000\x01v\x00")
	db := open(f, simfs.New(1))
	f.Cleanup(func() { require.NoError(f, db.Close()) })
	db.fill(1, "v")
	require.NoError(f, db.Commit([]byte("1")))
	require.Equal(f, golden, db.snapshot(func() {}))
	f.Add(golden)
	f.Add([]byte("\x01\x09\x00position\x01v\x00"))
	f.Fuzz(func(t *testing.T, data []byte) {
		_ = db.Restore(bytes.NewReader(data))
		position, err := db.Position()
		require.NoError(t, err)
		require.Nil(t, position)
	})
}
