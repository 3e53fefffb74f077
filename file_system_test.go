package stele_test

import (
	"io"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

// lockFails returns a bare errno from Lock, as flock does.
type lockFails struct {
	*simfs.FS
	errno syscall.Errno
}

func (fs lockFails) Lock(string) (io.Closer, error) { return nil, fs.errno }

func TestAFileSystemWithoutLocksIsNamed(t *testing.T) {
	open := func(errno syscall.Errno) error {
		_, err := stele.Open(t.Context(), stele.Config{Dir: "data", FS: lockFails{simfs.New(1), errno}, Logger: zap.NewNop()})
		return err
	}

	for _, errno := range []syscall.Errno{syscall.ENOLCK, syscall.ENOSYS, syscall.EOPNOTSUPP, syscall.EINVAL} {
		err := open(errno)
		require.ErrorContains(t, err, "cannot lock files")
		require.ErrorIs(t, err, errno)
		require.ErrorIs(t, err, stele.ErrRefused)
		require.NotErrorIs(t, err, stele.ErrLocked)
	}

	held := open(syscall.EWOULDBLOCK)
	require.ErrorIs(t, held, stele.ErrLocked)
	require.ErrorIs(t, held, stele.ErrRetry)
}

func TestAFileSystemThatCannotSyncDirectoriesIsNamed(t *testing.T) {
	open := func(errno syscall.Errno) error {
		disk := simfs.New(1)
		disk.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSyncDir {
				return errno
			}
			return nil
		})

		_, err := stele.Open(t.Context(), stele.Config{Dir: "data", FS: disk, Logger: zap.NewNop()})
		require.ErrorIs(t, err, errno)
		return err
	}

	for _, errno := range []syscall.Errno{syscall.EINVAL, syscall.EOPNOTSUPP} {
		require.ErrorContains(t, open(errno), "cannot sync directories")
	}
	require.NotContains(t, open(syscall.EIO).Error(), "cannot sync directories", "a disk that fails is no fault of the file system")
}
