package storage_test

import (
	"fmt"
	"io"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// openRetrying opens a store that waits out shortages, with one empty replica.
func openRetrying(t *testing.T, fs *simfs.FS) (*storage.Store, storage.ReplicaState) {
	s := openWithReserve(t, fs, nil)
	t.Cleanup(func() { _ = s.Close() })
	s.RetryShortages(t.Context().Done())
	st := storage.ReplicaState{Group: 2, Replica: 2, Status: storage.ReplicaLive, Dir: "logs/2"}
	require.NoError(t, s.WriteRound([]storage.Frame{{Kind: storage.FrameCreated, Group: 2, Replica: 2, Begin: &storage.Begin{Dir: st.Dir}}}))
	return s, st
}

func controlEntry() []storage.LogEntry {
	return []storage.LogEntry{{Entry: storage.Entry{Index: 1, Term: 1, Data: []byte("x")}, Verdict: storage.VerdictControl}}
}

// Each operation of an append, a rotation and a checkpoint in turn is the first
// to meet a shortage that lasts two seconds.
func TestShortageAtEveryOperation(t *testing.T) {
	errs := map[simfs.OpKind]error{
		simfs.OpOpen: syscall.EMFILE, simfs.OpCreate: syscall.ENFILE, simfs.OpList: syscall.EMFILE,
		simfs.OpWrite: syscall.ENOSPC, simfs.OpMkdir: syscall.ENOSPC, simfs.OpRename: syscall.EDQUOT,
	}
	for first, ops := 1, 1; first <= ops; first++ {
		synctest.Test(t, func(t *testing.T) {
			fs := simfs.New(1)
			s, st := openRetrying(t, fs)
			var until time.Time
			ops = 0
			fs.SetHook(func(op simfs.Op) error {
				if time.Now().Before(until) {
					return errs[op.Kind]
				}
				ops++
				if ops == first {
					until = time.Now().Add(2 * time.Second)
					return errs[op.Kind]
				}
				return nil
			})
			at := fmt.Sprint("operation ", first)
			entries := controlEntry()
			st.Hard = storage.HardState{Term: 1, Commit: 1}
			log, err := s.OpenLog(st)
			require.NoError(t, err, at)
			require.NoError(t, s.WriteRound([]storage.Frame{{
				Kind: storage.FrameAppend, Group: 2, Replica: 2, Hard: st.Hard, Entries: []storage.Entry{entries[0].Entry},
			}}), at)
			require.NoError(t, log.Append(entries), at)
			require.NoError(t, log.WriteAux(1, []byte("state")), at)
			st.Log = log.Position()
			generation, err := s.Rotate([]storage.ReplicaState{st}, nil)
			require.NoError(t, err, at)
			require.NoError(t, s.Checkpoint(generation, []storage.ReplicaState{st}), at)
			require.NoError(t, s.Shortage(), at)

			recovered, err := storage.Open(testConfig(fs.Image(simfs.Strict)))
			require.NoError(t, err, at)
			defer recovered.Close()
			log, err = recovered.OpenLog(recovered.Replicas()[0])
			require.NoError(t, err, at)
			got, err := log.Entries(1, 2, 100)
			require.NoError(t, err, at)
			require.Equal(t, entries[0].Entry, got[0], at)
		})
	}
}

func TestSyncWithoutSpaceIsNotRetried(t *testing.T) {
	fs := simfs.New(1)
	s, st := openRetrying(t, fs)
	log, err := s.OpenLog(st)
	require.NoError(t, err)
	require.NoError(t, log.Append(controlEntry()))
	for _, sync := range []func() error{log.Sync, func() error { return s.WriteRound(nil) }} {
		fs.SetHook(func(op simfs.Op) error {
			if op.Kind != simfs.OpSync {
				return nil
			}
			fs.SetHook(nil)
			return syscall.ENOSPC
		})
		require.ErrorIs(t, sync(), syscall.ENOSPC)
		require.ErrorIs(t, sync(), syscall.ENOSPC)
	}
}

func TestShortWriteResumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := simfs.New(1)
		s, _ := openRetrying(t, fs)
		f, err := s.FS().Create("/node/file", vfs.WriteCategoryUnspecified)
		require.NoError(t, err)
		defer f.Close()
		data := make([]byte, reserve)
		for i := range data {
			data[i] = byte(i % 251)
		}
		want := string(data)
		fs.SetSize(used(t, fs))
		time.AfterFunc(time.Second, func() { fs.SetSize(0) })
		_, err = f.Write(data)
		require.NoError(t, err)
		got, err := io.ReadAll(io.NewSectionReader(f, 0, 2*reserve))
		require.NoError(t, err)
		require.True(t, want == string(got))
	})
}

func TestStagedLogLeavesTheReserve(t *testing.T) {
	fs := simfs.New(1)
	s, st := openRetrying(t, fs)
	log, err := s.OpenLog(st)
	require.NoError(t, err)
	require.NoError(t, log.Append(controlEntry()))
	frames, _, err := log.Frames(1, 2, 1<<20, nil)
	require.NoError(t, err)
	staged, err := s.StageLog(st, 1, storage.LogStart{})
	require.NoError(t, err)
	fs.SetSize(used(t, fs) + reserve/2)
	require.ErrorIs(t, staged.Append(frames), syscall.ENOSPC)
	fs.SetSize(0)
	require.NoError(t, staged.Append(frames))
}

func TestHaltOutlastsShortage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := simfs.New(1)
		s, _ := openRetrying(t, fs)
		until := time.Now().Add(time.Second)
		fs.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpCreate && time.Now().Before(until) {
				return syscall.EMFILE
			}
			return nil
		})
		require.NoError(t, s.Halt(&storage.HistoryError{Group: 2, Index: 9, Peer: 3}))
		_, err := storage.Open(testConfig(fs.Image(simfs.Strict)))
		require.ErrorAs(t, err, new(*storage.HistoryError))
		require.ErrorContains(t, err, "older release")
	})
}
