package kv_test

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
)

func TestOpenDuringARestoreMayBeRetried(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		n := f.Current()
		store, err := kv.Open(f.Ctx, n, "settings", kv.Config{})
		require.NoError(f, err)
		f.OK(store.Commit(f.Ctx, kv.Put("key", []byte("value"))))
		_, err = kv.Open(f.Ctx, n, "Settings", kv.Config{})
		require.Equal(f, stele.OutcomeRefused, stele.OutcomeOf(err), "%v", err)
		var archive bytes.Buffer
		f.OK(backup.Write(f.Ctx, n, &archive, backup.Config{}))
		require.NoError(f, n.DeleteTopic(f.Ctx, store.Topic()))

		from, to := io.Pipe()
		defer to.Close()
		restored := make(chan error, 1)
		go func() { restored <- feature.ErrOf(backup.Restore(f.Ctx, n, backup.RestoreConfig{}, from)) }()
		f.OK(to.Write(archive.Bytes()))
		time.Sleep(2 * time.Second)
		_, err = kv.Open(f.Ctx, n, "settings", kv.Config{})
		require.Equal(f, stele.OutcomeRetry, stele.OutcomeOf(err), "%v", err)

		require.NoError(f, to.Close())
		require.NoError(f, <-restored)
		store, err = kv.Open(f.Ctx, n, "settings", kv.Config{})
		require.NoError(f, err)
		f.OK(store.Get(f.Ctx, "key"))
	})
}
