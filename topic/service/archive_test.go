package service

import (
	"context"
	"errors"
	"flag"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/cmdline"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/archive"
)

func TestArchiveFlags(t *testing.T) {
	parseLine := func(line string) (*options, error) {
		return parse(flag.NewFlagSet("", flag.ContinueOnError), strings.Fields(line), func(string) (string, bool) { return "", false }, stele.Config{})
	}
	o, err := parseLine("-archive own -restore-archive h@7")
	require.NoError(t, err)
	require.Equal(t, archiveSource{archive.Dir("own"), archive.Query{History: "h", Number: 7}}, o.source)
	o, err = parseLine("-archive own -restore-archive latest -restore-from other")
	require.NoError(t, err)
	require.Equal(t, archiveSource{store: archive.Dir("other")}, o.source)
	for _, line := range []string{
		"-restore-archive latest", "-restore-from other", "-archive own -restore-archive soon", "-archive s3://bucket",
		"-archive own -restore-archive latest -restore file",
	} {
		_, err := parseLine(line)
		require.ErrorAs(t, err, new(*cmdline.UsageError), line)
	}
}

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
	require.ErrorContains(t, runAlone(t, nil, "-archive", store, "-archive-keep", "1s"), "Config.Keep")
}
