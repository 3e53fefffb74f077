package storage_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

func ignoreProgress(int64) error { return nil }

// interruptCopy copies src to a new replica, and returns the disk after a crash at a file operation of the copy.
// If the copy has fewer, it is finished but not installed.
func interruptCopy(t *testing.T, src *storage.Log, at int64, survival simfs.Survival) (_ *simfs.FS, finished bool) {
	fs := simfs.New(uint64(at))
	s := openStore(t, fs)
	defer s.Close()
	st, err := createEmpty(s)
	require.NoError(t, err)

	last := src.Position().LastIndex
	staged, err := s.ResumeLog(st, src.Start(), last, ignoreProgress)
	require.NoError(t, err)
	fs.SetHook(simfs.CrashAt(fs.Ops() + at))
	if err = copyFrames(src, staged, last, 1500); err == nil {
		_, err = staged.Finish()
	}
	return fs.Crash(survival), err == nil
}

// resumeCopy opens the disk and the replica, as a node does, and resumes its copy.
func resumeCopy(t *testing.T, fs *simfs.FS, src *storage.Log) (*storage.Store, *storage.StagedLog) {
	s := openStore(t, fs)
	t.Cleanup(func() { _ = s.Close() })
	st := onlyReplica(t, s)
	_, err := s.OpenLog(st)
	require.NoError(t, err)

	staged, err := s.ResumeLog(st, src.Start(), src.Position().LastIndex, ignoreProgress)
	require.NoError(t, err)
	return s, staged
}

// completeCopy resumes and installs a copy, checks it after a power loss, and returns where it resumed.
func completeCopy(t *testing.T, fs *simfs.FS, src *storage.Log) storage.Index {
	s, staged := resumeCopy(t, fs, src)
	resumed := staged.Next()
	want := src.Position()
	require.NoError(t, copyFrames(src, staged, want.LastIndex, 1500))
	begin, err := staged.Finish()
	require.NoError(t, err)
	require.NoError(t, s.WriteRound([]storage.Frame{{Kind: storage.FrameReset, Group: 3, Replica: 7, Begin: &begin}}))

	s = openStore(t, fs.Crash(simfs.Strict))
	defer s.Close()
	l, err := s.OpenLog(onlyReplica(t, s))
	require.NoError(t, err)
	want.Reset = begin.Reset
	require.Equal(t, want, l.Position())

	for i := want.StartIndex + 1; i <= want.LastIndex; i++ {
		sent, _, err := src.Frames(i, i+1, 1, nil)
		require.NoError(t, err)
		stored, _, err := l.Frames(i, i+1, 1, nil)
		require.NoError(t, err)
		require.Equal(t, sent, stored)
	}
	return resumed
}

func TestACopyResumesAfterACrashAtEveryOperation(t *testing.T) {
	src := source(t, history(5, 60, 700))
	for _, survival := range []simfs.Survival{simfs.Strict, simfs.Random, simfs.Kill} {
		for at := int64(1); ; at++ {
			fs, finished := interruptCopy(t, src, at, survival)
			resumed := completeCopy(t, fs, src)
			if finished {
				require.Greater(t, at, int64(10), "operations")
				require.Equal(t, src.Position().LastIndex, resumed)
				break
			}
		}
	}
}

func TestACopyResumesOnlyAfterWhatItCanVerify(t *testing.T) {
	entries := history(5, 60, 700)
	src := source(t, entries)
	last := src.Position().LastIndex
	copied := func() *simfs.FS {
		fs, _ := interruptCopy(t, src, 1<<30, simfs.Kill)
		return fs
	}

	t.Run("a flipped bit", func(t *testing.T) {
		fs := copied()
		dir := logNames(t, fs, "")[0]
		segments := slices.DeleteFunc(logNames(t, fs, dir), func(name string) bool { return !strings.HasSuffix(name, ".seg") })
		require.NoError(t, fs.Flip(fs.PathJoin("/node", replicaAt(7, emptyPosition()).Dir, dir, segments[1]), 1000, 3))
		resumed := completeCopy(t, fs, src)
		require.True(t, resumed > 2 && resumed < last, resumed)
	})

	t.Run("a sender that has trimmed", func(t *testing.T) {
		trimmed := source(t, entries)
		require.NoError(t, trimmed.Trim(40, 0, 0))
		require.Greater(t, trimmed.Start().Index, src.Start().Index)
		require.Equal(t, last, completeCopy(t, copied(), trimmed))
	})

	t.Run("a sender that lags", func(t *testing.T) {
		require.Equal(t, entries[29].Index, completeCopy(t, copied(), source(t, entries[:30])))
	})

	t.Run("another history", func(t *testing.T) {
		forked := slices.Clone(entries)
		for i := 30; i < len(forked); i++ {
			forked[i].Term += 100
		}
		other := source(t, forked)
		_, staged := resumeCopy(t, copied(), other)
		require.ErrorContains(t, copyFrames(other, staged, last, 1500), "another history")
		require.Error(t, staged.Err())
	})

	t.Run("an interrupted verification", func(t *testing.T) {
		s := openStore(t, copied())
		defer s.Close()
		st := onlyReplica(t, s)
		_, err := s.ResumeLog(st, src.Start(), last, func(int64) error { return context.Canceled })
		require.ErrorIs(t, err, context.Canceled)
		staged, err := s.ResumeLog(st, src.Start(), last, ignoreProgress)
		require.NoError(t, err)
		require.Equal(t, last, staged.Next())
	})
}
