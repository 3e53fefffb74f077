package storage_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// A laggingReplica was restarted while it copied a log. Its own log has the first entry, and its
// journal the second.
type laggingReplica struct {
	fs    *simfs.FS
	store *storage.Store
	state storage.ReplicaState
	log   *storage.Log
}

func restartDuringCopy(t *testing.T, entries []storage.LogEntry) laggingReplica {
	fs := simfs.New(1)
	s := openStore(t, fs)
	defer s.Close()
	l := openLog(t, s, emptyPosition())
	require.NoError(t, l.Append(entries[:1]))
	st := replicaAt(7, l.Position())
	st.Tail = []storage.Entry{entries[1].Entry}
	require.NoError(t, l.Sync())

	src := source(t, entries)
	last := src.Position().LastIndex
	staged, err := s.ResumeLog(st, src.Start(), last, ignoreProgress)
	require.NoError(t, err)
	require.NoError(t, copyFrames(src, staged, last, 1500))
	_, err = staged.Finish()
	require.NoError(t, err)

	r := laggingReplica{fs: fs.Crash(simfs.Kill), state: st}
	r.store = openStore(t, r.fs)
	t.Cleanup(func() { _ = r.store.Close() })
	r.log, err = r.store.OpenLog(st)
	require.NoError(t, err)
	return r
}

func (r laggingReplica) hasCopy(t *testing.T) bool {
	return slices.ContainsFunc(logNames(t, r.fs, ""), func(name string) bool { return strings.HasSuffix(name, ".reset") })
}

func (r laggingReplica) resume(t *testing.T, src *storage.Log) *storage.StagedLog {
	staged, err := r.store.ResumeLog(r.state, src.Start(), src.Position().LastIndex, ignoreProgress)
	require.NoError(t, err)
	return staged
}

func TestTheCopyOfALaggingReplica(t *testing.T) {
	entries := history(5, 60, 700)
	src := source(t, entries)
	last := src.Position().LastIndex

	t.Run("outlasts the replay of the journal", func(t *testing.T) {
		r := restartDuringCopy(t, entries)
		require.NoError(t, r.log.Append(entries[1:2]))
		require.Equal(t, last, r.resume(t, src).Next())
	})

	t.Run("is removed if raft catches up instead", func(t *testing.T) {
		r := restartDuringCopy(t, entries)
		require.True(t, r.hasCopy(t))
		require.NoError(t, r.log.Append(entries[1:3]))
		require.False(t, r.hasCopy(t))
		require.Equal(t, entries[0].Index, r.resume(t, src).Next(), "a later copy starts over")
	})

	t.Run("is not removed once it has resumed", func(t *testing.T) {
		r := restartDuringCopy(t, entries)
		staged := r.resume(t, src)
		require.NoError(t, r.log.Append(entries[1:3]))
		require.True(t, r.hasCopy(t))
		require.NoError(t, copyFrames(src, staged, last, 1500))
	})

	t.Run("does not continue another history", func(t *testing.T) {
		forked := slices.Clone(entries)
		for i := 30; i < len(forked); i++ {
			forked[i].Term += 100
		}
		other := source(t, forked)

		staged := restartDuringCopy(t, entries).resume(t, other)
		require.ErrorContains(t, copyFrames(other, staged, last, 1500), "another history")
		_, err := staged.Finish()
		require.Error(t, err)
	})
}
