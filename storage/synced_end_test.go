package storage_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

const syncedPath = "/node/SYNCED"

func overwriteAt(fs *simfs.FS, path string, b []byte, at int64) error {
	f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(b, at)
	return errors.Join(err, f.Close())
}

// lostTails kills a process and removes the tail of each journal file in every
// way. Open must refuse the directory or recover all that was acknowledged.
func lostTails(seed uint64, cfg storage.Config) error {
	w := newCrashSim(seed, cfg, 8)
	if err := script(w); err != nil {
		return err
	}
	off, err := storage.ReadOffline(w.fs, "/node")
	if err != nil {
		return err
	}
	for _, file := range off.Journal {
		for at := int64(0); at < file.Bytes; at += 2048 {
			for name, lose := range map[string]func(*simfs.FS) error{
				"truncated":           func(fs *simfs.FS) error { return fs.Truncate(file.Path, at) },
				"truncated unaligned": func(fs *simfs.FS) error { return fs.Truncate(file.Path, at+67) },
				"zeroed":              func(fs *simfs.FS) error { return overwriteAt(fs, file.Path, make([]byte, file.Bytes-at), at) },
				"deleted":             func(fs *simfs.FS) error { return fs.Remove(file.Path) },
			} {
				f := w.fork(simfs.Kill, seed)
				if err := lose(f.fs); err != nil {
					return err
				}
				if err := f.open(); err != nil && !errors.As(err, new(*storage.DamageError)) {
					return fmt.Errorf("%s %s at %d: %w", file.Path, name, at, err)
				}
			}
		}
	}
	return nil
}

func TestLostJournalTailIsRefused(t *testing.T) {
	for seed := range uint64(3) {
		require.NoError(t, lostTails(seed, testConfig(nil)), "seed %d", seed)
	}
}

func TestSyncedEndSurvivesPowerLoss(t *testing.T) {
	fs := simfs.New(1)
	openTest(t, fs).SyncEnd()
	fs = fs.Crash(simfs.Strict)
	require.NoError(t, fs.Truncate("/node/journal/2.journal", 4096))
	for range 2 {
		_, err := storage.Open(testConfig(fs))
		require.ErrorContains(t, err, "2.journal is damaged at byte 4096: synced data is missing")
	}
	_, err := storage.ReadOffline(fs, "/node")
	require.ErrorAs(t, err, new(*storage.DamageError))
}

// A release that does not know SYNCED leaves it missing or stale.
func TestSyncedEndMissingOrStale(t *testing.T) {
	fs := simfs.New(1)
	s := openTest(t, fs)
	stale := readFile(t, fs, syncedPath)
	require.NoError(t, s.Close())
	require.NoError(t, fs.Remove(syncedPath))
	for range 5 { // until the file that stale refers to has been recycled
		s, err := storage.Open(testConfig(fs))
		require.NoError(t, err)
		require.Equal(t, []storage.ReplicaState{stateOf7()}, s.Replicas())
		require.NoError(t, s.Close())
		require.NoError(t, overwriteAt(fs, syncedPath, stale, 0))
	}
}

func TestSyncedEndCostsNoSyncAndFailsNoRound(t *testing.T) {
	fs := simfs.New(1)
	s := openTest(t, fs)
	syncs := 0
	var fault error
	fs.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpSync {
			syncs++
		}
		if op.Path == syncedPath {
			return fault
		}
		return nil
	})
	require.NoError(t, s.WriteRound(nil))
	require.Equal(t, 1, syncs)
	fault = errDisk
	s.SyncEnd()
	require.NoError(t, s.WriteRound(nil))
	fault = nil
	require.NoError(t, s.Close())
	s.SyncEnd()
}

func TestCorruptRedundantFileIsLoggedAndRepaired(t *testing.T) {
	for _, path := range []string{"/node/journal/checkpoint.0", "/node/journal/checkpoint.1", syncedPath} {
		fs := simfs.New(1)
		require.NoError(t, openTest(t, fs).Close())
		require.NoError(t, fs.Flip(path, 9, 1))
		core, logs := observer.New(zap.WarnLevel)
		cfg := testConfig(fs)
		cfg.Logger = zap.New(core)
		for range 2 {
			s, err := storage.Open(cfg)
			require.NoError(t, err)
			require.Equal(t, []storage.ReplicaState{stateOf7()}, s.Replicas())
			require.NoError(t, s.Close())
			require.Equal(t, 1, logs.FilterMessageSnippet("corrupt").FilterField(zap.String("file", path)).Len(), path)
		}
	}
}

func TestSyncedEndGolden(t *testing.T) {
	fs := simfs.New(1)
	cfg := testConfig(fs)
	n := uint64(0)
	cfg.Rand = func() uint64 { n++; return n << 32 }
	s, err := storage.Open(cfg)
	require.NoError(t, err)
	require.NoError(t, s.WriteRound(nil))
	require.NoError(t, s.Close())
	const golden = "testdata/journal/synced.txt"
	got := dump(readFile(t, fs, syncedPath))
	if *rewriteJournal {
		require.NoError(t, os.WriteFile(golden, []byte(got), 0o644))
	}
	want, err := os.ReadFile(golden)
	require.NoError(t, err)
	require.Equal(t, string(want), got)
}

func FuzzSyncedEnd(f *testing.F) {
	f.Add([]byte("....SSE\x01" + strings.Repeat("\x01", 56)))
	f.Fuzz(func(t *testing.T, b []byte) {
		if again := storage.RecodeSyncedEnd(storage.SealRounds(b)); again != nil {
			require.Equal(t, b[4:32], again[4:32])
		}
	})
}
