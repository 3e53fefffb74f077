package service

import (
	"cmp"
	"context"
	"flag"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/raftlog"
)

func declareTopic(ctx context.Context, s *Service) error {
	_, err := s.Node.EnsureTopic(ctx, "t", stele.TopicConfig{})
	return err
}

func TestStartWaitsForAnAbsentPeer(t *testing.T) {
	feature.Run(t, 2, func(f *feature.Fixture) {
		f.Allow(10 * time.Minute)
		node := f.Node(0)
		f.Kill(1)
		var setups, workers atomic.Int32
		setup := func(ctx context.Context, s *Service) error {
			setups.Add(1)
			s.Go("w", func(context.Context) error {
				workers.Add(1)
				return nil
			})
			return declareTopic(ctx, s)
		}

		_, err := Start(f.Ctx, node, Config{}, setup)
		require.True(f, mayPass(err), "%v", err)
		require.EqualValues(f, 1, setups.Swap(0), "waiting is opt-in")

		var s *Service
		result := make(chan error, 1)
		go func() {
			var err error
			s, err = Start(f.Ctx, node, Config{Wait: true}, setup)
			result <- err
		}()
		time.Sleep(2 * time.Minute)
		require.Empty(f, result, "Start gave up")
		require.Greater(f, setups.Load(), int32(1))

		f.Restart(1)
		require.NoError(f, <-result)
		f.Until("the worker runs", func() bool { return workers.Load() > 0 })
		require.NoError(f, s.Stop(f.Ctx))
		require.EqualValues(f, 1, workers.Load(), "no worker of a failed attempt runs")
	})
}

func TestStartStopsWaiting(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		node, cfg := f.Current(), Config{Wait: true}
		calls := 0
		failWith := func(err error) Setup {
			calls = 0
			return func(context.Context, *Service) error {
				calls++
				return err
			}
		}

		_, err := Start(f.Ctx, node, cfg, failWith(io.EOF))
		require.ErrorIs(f, err, io.EOF)
		require.Equal(f, 1, calls, "the application's own error is final")

		for _, passing := range []error{raftlog.Retry(io.EOF), raftlog.Unknown(io.EOF)} {
			_, err = Start(f.Within(5*time.Second), node, cfg, failWith(passing))
			require.ErrorIs(f, err, context.DeadlineExceeded)
			require.ErrorIs(f, err, io.EOF)
			require.Greater(f, calls, 1)
		}

		f.Stop(0)
		ctx := f.Within(time.Minute)
		_, err = Start(ctx, node, cfg, declareTopic)
		require.ErrorIs(f, err, stele.ErrClosed)
		require.NoError(f, ctx.Err(), "Start waited for a closed node")
	})
}

func TestRunBesideAProgramThatDefinesName(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	cfg := stele.Config{Cluster: "shop", Dir: t.TempDir(), DiskReserve: -1, Listener: listener}

	program := flag.NewFlagSet("shop", flag.ContinueOnError)
	name := program.String("name", "", "name of the shop")
	require.NoError(t, program.Parse([]string{
		"-name", "Teas", "--",
		"-name", "n1", "-peers", "n1=" + listener.Addr().String(), "-http", "127.0.0.1:0", "-serve", "",
	}))
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var nodeName string
	setup := func(_ context.Context, s *Service) error {
		nodeName = s.Node.Name()
		stop()
		return nil
	}

	err = Run(ctx, program, program.Args(), cfg, setup)
	require.ErrorAs(t, err, new(*cmdline.UsageError))
	require.ErrorContains(t, err, "the program defines -name")
	require.ErrorContains(t, err, "service.Run with a FlagSet of its own")

	own := flag.NewFlagSet("stele", flag.ContinueOnError)
	own.SetOutput(io.Discard)
	require.NoError(t, Run(ctx, own, program.Args(), cfg, setup))
	require.Equal(t, "Teas", *name)
	require.Equal(t, "n1", nodeName)
}

func TestStartStopsWaitingWhenItsNodeCloses(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		closeAt := time.Now().Add(20 * time.Second) // in a long pause
		time.AfterFunc(time.Until(closeAt), f.Current().Abort)

		_, err := Start(f.Ctx, f.Current(), Config{Wait: true}, func(ctx context.Context, s *Service) error {
			_, err := s.Node.ListTopics(ctx)
			return cmp.Or(err, stele.ErrRetry)
		})
		require.ErrorIs(f, err, stele.ErrClosed)
		require.WithinDuration(f, closeAt, time.Now(), time.Millisecond)
	})
}
