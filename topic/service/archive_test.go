package service

import (
	"context"
	"errors"
	"flag"
	"io"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/archive"
)

// runAlone runs a service of one node until setup has called test.
func runAlone(t *testing.T, test func(*feature.Fixture), args ...string) error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	f := flag.NewFlagSet("", flag.ContinueOnError)
	f.SetOutput(io.Discard)
	cfg := stele.Config{Cluster: "shop", Dir: t.TempDir(), Listener: l, DiskReserve: -1, Tick: 10 * time.Millisecond}
	args = append(args, "-name", "a", "-peers", "a="+l.Addr().String(), "-http", "127.0.0.1:0", "-serve", "")
	started, done := make(chan *stele.Node), make(chan error)
	go func() {
		done <- Run(ctx, f, args, cfg, func(_ context.Context, s *Service) error { started <- s.Node; return nil })
	}()
	select {
	case node := <-started:
		test(feature.On(t, node))
		stop()
		return <-done
	case err := <-done:
		return errors.Join(err, ctx.Err())
	}
}

func TestServiceArchivesItsLastWritesAndRestoresThem(t *testing.T) {
	longtest.SkipSlow(t)
	store := t.TempDir()
	require.NoError(t, runAlone(t, func(f *feature.Fixture) {
		f.Create("t", stele.TopicConfig{})
		require.NoError(t, archive.Sync(f.Ctx, f.Current()))
		f.Write("t", 0, feature.Words("a b")...)
	}, "-archive", store))
	require.NoError(t, runAlone(t, func(f *feature.Fixture) { require.Equal(t, "a b", f.Text("t")) }, "-archive", store, "-restore-archive", "latest"))
	require.ErrorContains(t, runAlone(t, nil, "-archive", t.TempDir(), "-archive-keep", "1s"), "Config.Keep")
	require.ErrorContains(t, runAlone(t, nil, "-archive", t.TempDir(), "-archive-exclude", "a,b*c"), "Config.Exclude")
}

func TestANewServiceStartsWithAnArchiveDirectoryThatDoesNotExistYet(t *testing.T) {
	longtest.SkipSlow(t)
	require.NoError(t, runAlone(t, func(f *feature.Fixture) {
		f.Create("t", stele.TopicConfig{})
		require.NoError(t, archive.Sync(f.Ctx, f.Current()))
	}, "-archive", filepath.Join(t.TempDir(), "archive")))
}
