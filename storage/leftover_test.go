package storage_test

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// refuseRemovals returns a store whose log 1 has several segments, on a disk that removes nothing.
func refuseRemovals(t *testing.T) *failingLogs {
	f := newFailingLogs(t)
	f.fs.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpRemove {
			return syscall.EACCES
		}
		return nil
	})
	f.grow(1, 5)
	require.NoError(t, f.checkpoint())
	t.Cleanup(func() { require.NoError(t, f.s.Close()) })
	return f
}

// failTrim trims log 1 while its files cannot be removed, and then repairs the disk.
func failTrim(t *testing.T) *failingLogs {
	f := refuseRemovals(t)
	l := f.logs[1]
	require.NoError(t, l.Trim(l.Position().LastIndex, 1, 0))
	f.states[1].Log = l.Position()
	for range 3 {
		require.NoError(t, f.checkpoint())
	}

	require.Greater(t, len(f.segments(1)), 1)
	require.ErrorIs(t, f.s.Internals().Leftovers.Err(), syscall.EACCES)
	f.fs.SetHook(nil)
	return f
}

func TestAFailedRemovalIsRetried(t *testing.T) {
	f := failTrim(t)
	require.NoError(t, f.checkpoint())
	require.Len(t, f.segments(1), 1)
	require.NoError(t, f.s.Internals().Leftovers.Err())
}

// The directory of a closed log may pass to another replica, whose segments have the same names.
func TestAClosedLogRetriesNoRemoval(t *testing.T) {
	f := failTrim(t)
	left := f.segments(1)
	require.NoError(t, f.logs[1].Close())
	f.s.Internals().Leftovers.Retry()
	require.Equal(t, left, f.segments(1))

	_, err := f.s.OpenLog(f.states[1])
	require.NoError(t, err)
	require.NoError(t, f.checkpoint())
	require.Len(t, f.segments(1), 1)
}

func TestTheRemovalOfAReplacedLogIsRetried(t *testing.T) {
	f := refuseRemovals(t)
	require.NoError(t, f.logs[1].Close())
	st := f.states[1]
	b := &storage.Begin{Reset: 9, Index: st.Log.LastIndex + 5, Term: st.Hard.Term + 1}
	require.NoError(t, f.s.WriteRound([]storage.Frame{{Kind: storage.FrameReset, Group: st.Group, Replica: st.Replica, Begin: b}}))
	_, err := f.s.OpenLog(st.After(b))
	require.NoError(t, err)
	require.NotEmpty(t, f.segments(1))

	f.fs.SetHook(nil)
	f.s.Internals().Leftovers.Retry()
	require.Empty(t, f.segments(1))
}
