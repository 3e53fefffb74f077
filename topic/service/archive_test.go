package service

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/cmdline"
	"github.com/stelelog/stele/internal/daemon"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

func TestArchiveFlags(t *testing.T) {
	parseLine := func(line string) (*options, error) {
		return parse(flag.NewFlagSet("", flag.ContinueOnError), strings.Fields(line), func(string) (string, bool) { return "", false }, stele.Config{})
	}
	o, err := parseLine("-archive own -restore-archive h@7")
	require.NoError(t, err)
	require.Equal(t, archiveSource{archive.Dir("own"), true, archive.Query{History: "h", Number: 7}}, o.source)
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
	require.ErrorContains(t, runAlone(t, nil, "-archive", store, "-archive-exclude", "a,b*c"), "Config.Exclude")
}

// refusal returns the reason for which a new node does not restore.
func refusal(t *testing.T, args ...string) (err error) {
	p := new(process)
	p.options, err = parse(flag.NewFlagSet("", flag.ContinueOnError), args, func(string) (string, bool) { return "", false }, stele.Config{})
	require.NoError(t, err)
	p.Daemon = &daemon.Daemon{Node: feature.Start(t, 1).Current()}
	return p.restoreOnce(t.Context())
}

func TestRestoreFlagsLeftInPlaceRollNothingBack(t *testing.T) {
	longtest.SkipSlow(t)
	other, file := t.TempDir(), filepath.Join(t.TempDir(), "full.bak")
	require.NoError(t, runAlone(t, func(f *feature.Fixture) {
		f.Create("t", stele.TopicConfig{})
		f.Write("t", 0, feature.Words("old")...)
		var full bytes.Buffer
		f.OK(backup.Write(f.Ctx, f.Current(), &full, backup.Config{}))
		require.NoError(t, os.WriteFile(file, full.Bytes(), 0o600))
		require.NoError(t, archive.Sync(f.Ctx, f.Current()))
	}, "-archive", other))
	has := func(want string) func(*feature.Fixture) {
		return func(f *feature.Fixture) { require.Equal(t, want, f.Text("t")) }
	}
	for _, c := range []struct {
		store   string
		restore []string
	}{
		{t.TempDir(), []string{"-restore", file}},
		{t.TempDir(), []string{"-restore-from", other, "-restore-archive", "latest"}},
		{other, []string{"-restore-archive", time.Now().UTC().Format(time.RFC3339Nano)}},
	} {
		flags := append([]string{"-archive", c.store}, c.restore...)
		require.NoError(t, runAlone(t, func(f *feature.Fixture) {
			f.Write("t", 0, feature.Words("new")...)
			require.NoError(t, archive.Sync(f.Ctx, f.Current()))
		}, flags...))

		err := refusal(t, flags...)
		require.ErrorIs(t, err, archive.ErrRollback, "%q", flags)
		require.ErrorContains(t, err, "-restore-archive latest")
		require.NoError(t, refusal(t, "-archive", c.store, "-restore-archive", "latest"))
		advice := strings.Fields(regexp.MustCompile(`-restore-discard \S+`).FindString(err.Error()))
		require.NoError(t, runAlone(t, has("old"), append(flags, advice...)...))
	}
}
