package metastore

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/vfstest"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

func flushKey(d *database) error {
	return d.run(func() error {
		if err := engineOf(d).Set([]byte("key"), []byte("value"), pebble.Sync); err != nil {
			return err
		}
		return engineOf(d).Flush()
	})
}

func readKey(d *database) ([]byte, error) {
	return query(d, func() ([]byte, error) { return getPebble(engineOf(d), []byte("key")) })
}

func TestPebbleFormatIsPinned(t *testing.T) {
	d, err := openDatabase(t.Context(), simfs.New(1), "db", zap.NewNop(), nil)
	require.NoError(t, err)
	require.EqualValues(t, 24, engineOf(d).FormatMajorVersion(), "the format of the first release")
	require.NoError(t, d.close())
}

func TestPebbleOutlastsShortages(t *testing.T) {
	disk := simfs.New(1)
	store, err := storage.Open(storage.Config{FS: disk, Dir: "node", Name: "n", Cluster: "c"})
	require.NoError(t, err)
	defer store.Close()
	store.RetryShortages(t.Context().Done())
	d, err := openDatabase(t.Context(), store.FS(), "node/db", zap.NewNop(), nil)
	require.NoError(t, err)
	errs := map[simfs.OpKind]error{simfs.OpOpen: syscall.EMFILE, simfs.OpCreate: syscall.EMFILE, simfs.OpWrite: syscall.ENOSPC}
	var attempts atomic.Int64
	disk.SetHook(func(op simfs.Op) error {
		if errs[op.Kind] != nil && attempts.Add(1)%2 == 1 {
			return errs[op.Kind]
		}
		return nil
	})
	for range 5 { // enough to recycle a WAL and to compact
		require.NoError(t, flushKey(d))
		value, err := readKey(d)
		require.NoError(t, err)
		require.Equal(t, "value", string(value))
	}
	require.NoError(t, d.close())
}

func TestReopenAfterPebbleFailure(t *testing.T) {
	if os.Getenv(fatalChild) == "" {
		inChild(t, t.Name(), "any")
		return
	}
	for _, kind := range []simfs.OpKind{simfs.OpWrite, simfs.OpSync, simfs.OpCreate} {
		disk := simfs.New(1)
		fs, openFiles := trackOpenFiles(disk)
		d, err := openDatabase(t.Context(), fs, "db", zap.NewNop(), nil)
		require.NoError(t, err)
		require.NoError(t, flushKey(d))
		disk.SetHook(func(op simfs.Op) error {
			if op.Kind == kind {
				return syscall.EIO
			}
			return nil
		})
		require.ErrorIs(t, flushKey(d), syscall.EIO)
		require.ErrorIs(t, d.close(), syscall.EIO)
		disk.SetHook(nil)

		d, err = openDatabase(t.Context(), disk, "db", zap.NewNop(), nil)
		require.NoError(t, err)
		require.Empty(t, openFiles())
		value, err := readKey(d)
		require.NoError(t, err)
		require.Equal(t, "value", string(value))
		require.NoError(t, flushKey(d))
		require.NoError(t, d.close())
	}
	fmt.Println("alive")
}

// trackOpenFiles returns a function that describes the files still open in fs.
func trackOpenFiles(fs vfs.FS) (vfs.FS, func() string) {
	fs, dump := vfstest.WithOpenFileTracking(fs)
	return fs, func() string {
		var b strings.Builder
		dump(&b)
		return b.String()
	}
}

func TestCorruptTableError(t *testing.T) {
	if os.Getenv(fatalChild) == "" {
		inChild(t, t.Name(), "any")
		return
	}
	flip := func(offset func(size int) int) func(string) error {
		return func(path string) error {
			b, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			b[offset(len(b))] ^= 0xff
			return os.WriteFile(path, b, 0o644)
		}
	}
	for name, corrupt := range map[string]func(string) error{
		"block":     flip(func(int) int { return 10 }),
		"footer":    flip(func(size int) int { return size - 1 }),
		"truncated": func(path string) error { return os.Truncate(path, 100) },
		"missing":   os.Remove,
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			core, logs := observer.New(zap.DebugLevel)
			d, err := openDatabase(t.Context(), vfs.Default, dir, zap.NewNop(), nil)
			require.NoError(t, err)
			require.NoError(t, flushKey(d))
			require.NoError(t, d.close())
			tables, err := filepath.Glob(filepath.Join(dir, "*.sst"))
			require.NoError(t, err)
			require.NoError(t, corrupt(tables[0]))

			for range 2 { // the first attempt must not leave the directory locked
				if d, err = openDatabase(t.Context(), vfs.Default, dir, zap.New(core), nil); err == nil {
					_, err = readKey(d)
					_ = d.close()
				}
				require.NotContains(t, fmt.Sprintf("%+v", err), ".go:")
				require.ErrorAs(t, err, new(*storage.DamageError))
				require.ErrorContains(t, err, strings.TrimSuffix(filepath.Base(tables[0]), ".sst"))
			}
			for _, line := range logs.All() {
				require.NotContains(t, fmt.Sprint(line.Message, line.ContextMap()), ".go:")
			}
		})
	}
	fmt.Println("alive")
}
