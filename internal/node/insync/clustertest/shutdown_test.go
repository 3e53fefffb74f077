//go:build integration

package clustertest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// signaled returns ctx as signal.NotifyContext leaves it after a signal.
func signaled(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	return ctx
}

func disposable(cfg *stele.Config) { cfg.Disposable = true }

func TestShutdownHandsOverAfterASignalAndCloseWarns(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	warnings := func() []observer.LoggedEntry { return logs.FilterMessageSnippet("has not handed over").All() }

	feature.Run(t, 4, func(f *feature.Fixture) {
		f.Create("orders", stele.TopicConfig{Partitions: 2})
		leaving := f.Node(3)
		require.NoError(f, leaving.Shutdown(signaled(f.Context())))
		require.NoError(f, leaving.Shutdown(f.Ctx))
		f.Until("it is no member", func() bool { return len(f.Node(0).Members()) == 3 })
		require.Empty(f, warnings())

		require.NoError(f, f.Node(0).Close(f.Ctx))
		require.Len(f, warnings(), 1)
		require.EqualValues(f, 2, warnings()[0].ContextMap()["replicas"])
		require.Equal(f, "voter", warnings()[0].ContextMap()["seat"])
	}, disposable, func(cfg *stele.Config) { cfg.Logger = zap.New(core) })
}

func TestShutdownThatRunsOutOfTimeStillTransfersLeadership(t *testing.T) {
	const limit = 5 * time.Second
	for name, limited := range map[string]func(*feature.Fixture) context.Context{
		"a deadline":                func(f *feature.Fixture) context.Context { return f.Within(limit) },
		"a deadline after a signal": func(f *feature.Fixture) context.Context { return signaled(f.Within(limit)) },
		"a second signal": func(f *feature.Fixture) context.Context {
			ctx, cancel := context.WithCancel(f.Ctx)
			time.AfterFunc(limit, cancel)
			return ctx
		},
	} {
		feature.Run(t, 3, func(f *feature.Fixture) {
			f.Create("orders", stele.TopicConfig{})
			leader := f.Leader("orders", 0)
			f.Via = (leader + 1) % 3

			began := time.Now()
			err := f.Node(leader).Shutdown(limited(f))
			require.ErrorContains(f, err, "add a node", name)
			require.Equal(f, stele.OutcomeUnknown, stele.OutcomeOf(err), name)
			require.ErrorIs(f, f.Node(leader).WaitReady(f.Ctx), stele.ErrClosed, name)

			// An election would take a second of virtual time.
			f.Write("orders", 0, feature.Words("a")...)
			require.WithinDuration(f, began.Add(limit), time.Now(), 300*time.Millisecond, name)
		}, disposable)
	}
}

func TestShutdownThatRunsOutOfTimeStillWaitsForCallbacks(t *testing.T) {
	const limit = 5 * time.Second
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Create("orders", stele.TopicConfig{})
		producer, err := f.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(f, err)

		returned := make(chan struct{}, 1)
		defer func() { <-returned }()
		producer.ProduceAsync(f.Ctx, "orders", stele.Record{}, func(stele.Position, error) {
			time.Sleep(limit + 2*time.Second)
			returned <- struct{}{}
		})

		require.ErrorContains(f, f.Node(0).Shutdown(f.Within(limit)), "add a node")
		require.Len(f, returned, 1)
	}, disposable)
}

func TestShutdownOfAFixedNodeWaitsForItsTurn(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Kill(0)
		stopping := f.Node(2)
		stopped := make(chan error, 1)
		go func() { stopped <- stopping.Shutdown(signaled(f.Ctx)) }()
		time.Sleep(20 * time.Second)
		require.Empty(f, stopped)

		f.Restart(0)
		require.NoError(f, <-stopped)
	})
}

func TestShutdownOfASingleNodeDoesNotWait(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Create("orders", stele.TopicConfig{})
		require.NoError(f, f.Node(0).Shutdown(f.Within(100*time.Millisecond)))
	})
}

func TestShutdownWithoutANetworkDoesNotWait(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		node, err := stele.Open(t.Context(), stele.Config{Dir: "data", FS: simfs.New(1), Disposable: true})
		require.NoError(t, err)

		f := feature.On(t, node)
		f.Create("orders", stele.TopicConfig{})
		require.NoError(t, node.Shutdown(f.Within(100*time.Millisecond)))
	})
}
