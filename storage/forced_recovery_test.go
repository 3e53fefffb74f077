package storage_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// A directory with an unfinished forced recovery opens only with Config.Recover.
//
// Property: R33
func TestADirectoryInRecoveryIsNotOpened(t *testing.T) {
	fs := simfs.New(1)
	s := openStore(t, fs)
	id := adopted(s.Identity())
	id.Recovering = storage.Recovering{Epoch: 1, Plan: [16]byte{7}}
	require.NoError(t, s.SetIdentity(id))
	require.NoError(t, s.Close())

	var recovering *storage.RecoveringError
	_, err := storage.Open(logConfig(fs))
	require.ErrorAs(t, err, &recovering)
	require.Equal(t, id.Recovering, recovering.Recovering)
	require.False(t, recovering.Met)

	cfg := logConfig(fs)
	cfg.Recover = true
	s, err = storage.Open(cfg)
	require.NoError(t, err, "nothing stayed locked")
	id.Fenced = 1
	require.NoError(t, s.SetIdentity(id))
	require.NoError(t, s.Close())
	_, err = storage.Open(logConfig(fs))
	require.ErrorAs(t, err, &recovering)
	require.True(t, recovering.Met)
	require.ErrorContains(t, err, "do not empty it")
	s, err = storage.Open(cfg)
	require.NoError(t, err)
	id.Fenced = 0
	id.Recovering, id.Epoch = storage.Recovering{}, 1
	require.NoError(t, s.SetIdentity(id))
	require.NoError(t, s.Close())
	s = openStore(t, fs)
	require.Equal(t, id, s.Identity())
	require.NoError(t, s.Close())
}

// QuarantineDir is durable and idempotent, and records the reason.
func TestADirectoryIsMovedIntoQuarantine(t *testing.T) {
	fs := simfs.New(1)
	s := openStore(t, fs)
	require.NoError(t, s.QuarantineDir("meta", deletedReason("there is none")))
	require.NoError(t, fs.MkdirAll("/node/meta", 0o755))
	writeFile(t, fs, "/node/meta/state", []byte("bytes"))
	require.NoError(t, s.QuarantineDir("meta", deletedReason("another one goes on")))
	require.NoError(t, s.QuarantineDir("meta", deletedReason("it was moved")))
	require.Error(t, s.QuarantineDir("journal", deletedReason("never")))
	require.Error(t, s.QuarantineDir("../other", deletedReason("never")))
	require.NoError(t, s.Close())

	s = openStore(t, fs.Crash(simfs.Strict))
	dirs, err := s.Quarantined()
	require.NoError(t, err)
	require.Equal(t, []storage.QuarantinedDir{{Dir: "quarantine/meta~1", From: "meta", Number: 1, Reason: deletedReason("another one goes on")}}, dirs)
	require.NoError(t, s.Close())
}

// LockDir takes the same lock as Open.
func TestADirectoryIsLockedForReading(t *testing.T) {
	fs := simfs.New(1)
	require.NoError(t, openStore(t, fs).Close())
	lock, err := storage.LockDir(fs, "/node")
	require.NoError(t, err)
	_, err = storage.Open(logConfig(fs))
	require.ErrorIs(t, err, storage.ErrLocked)
	require.NoError(t, lock.Close())
	require.NoError(t, openStore(t, fs).Close())
}
