//go:build integration

package drills

import (
	"bytes"
	"errors"
	"flag"
	"io"
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/daemon"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

var restoreDrills = []drill{
	{code: "restore_failed", detail: "stele archive init", real: true, skip: longtest.Skip, cause: func(t *testing.T) (*stele.Node, func()) {
		store := t.TempDir()
		flags, set := &daemon.Flags{Peers: daemon.LocalPeers}, flag.NewFlagSet("", flag.ContinueOnError)
		finish := flags.Define(set)
		require.NoError(t, set.Parse([]string{"-name", "a", "-archive", store, "-restore-archive", "auto"}))
		require.NoError(t, finish())
		flags.Config, flags.HTTP = stele.Config{Name: "a", Dir: t.TempDir()}, "127.0.0.1:0" // a single node
		d, err := daemon.Start(t.Context(), flags, io.Discard, nil)
		require.NoError(t, err)
		prepared := make(chan error, 1)
		go func() { prepared <- d.Prepare(t.Context(), nil) }()
		t.Cleanup(func() { require.NoError(t, errors.Join(<-prepared, d.Stop(nil))) })
		return d.Node, func() { require.NoError(t, archive.Init(t.Context(), archive.Dir(store), "stele")) }
	}},
	{code: "restore_waiting", detail: "it has read 10 bytes", cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		f.Allow(time.Hour)
		f.Create("t", stele.TopicConfig{})
		var file bytes.Buffer
		f.OK(backup.Write(f.Ctx, f.Node(0), &file, backup.Config{}))

		source, sender := io.Pipe()
		restored := make(chan error, 1)
		go func() {
			restored <- feature.ErrOf(backup.Restore(f.Ctx, f.Node(0), backup.RestoreConfig{Rename: map[string]string{"t": "u"}}, source))
		}()
		f.OK(sender.Write(file.Next(10)))
		return f.Node(0), func() {
			f.OK(file.WriteTo(sender))
			require.NoError(t, errors.Join(sender.Close(), <-restored))
		}
	}},
	{code: "archive_refused", detail: "stele archive init", cause: func(t *testing.T) (*stele.Node, func()) {
		a := newArchived(t, 1, archive.Config{})
		require.NoError(t, archive.RestoreAuto(a.Ctx, a.Node(0), a.store, backup.RestoreConfig{}))
		a.restart(0)
		return a.Node(0), func() { require.NoError(t, archive.Init(a.Ctx, a.store, "test")) }
	}},
	{code: "archive_replaced", detail: "stele archive reinstate -discard 2", cause: func(t *testing.T) (*stele.Node, func()) {
		a := startArchived(t, 1, archive.Config{})
		a.archivers[0].Close()
		next := feature.Start(t, 1)
		require.NoError(t, archive.RestoreAuto(a.Ctx, next.Node(0), a.store, backup.RestoreConfig{}))
		next.Kill(0)
		newer := path.Base(a.store.Keys("histories/")[1])

		a.store.SetFault(bucket.Down)
		require.NoError(t, archive.RestoreAuto(a.Ctx, a.Node(0), a.store, backup.RestoreConfig{}))
		a.mend()
		a.restart(0)
		return a.Node(0), func() { a.OK(archive.Reinstate(a.Ctx, a.Node(0), archive.ReinstateConfig{Discard: newer})) }
	}},
	{code: "archive_ambiguous", detail: "the store has 2", cause: func(t *testing.T) (*stele.Node, func()) {
		lost := startArchived(t, 1, archive.Config{})
		old, err := archive.Describe(lost.Ctx, lost.Node(0))
		require.NoError(t, err)
		lost.Kill(0)
		time.Sleep(time.Hour)
		a := newArchived(t, 1, archive.Config{})
		a.store = lost.store
		a.restart(0)
		return a.Node(0), func() {
			require.NoError(t, archive.Sync(a.Ctx, a.Node(0)))
			a.OK(archive.DeleteHistory(a.Ctx, a.Node(0), old.History, archive.DeleteConfig{}))
		}
	}},
}
