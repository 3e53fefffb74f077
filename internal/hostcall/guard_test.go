package hostcall

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
)

func TestLoggerKeepsHostBehavior(t *testing.T) {
	info, infos := observer.New(zap.InfoLevel)
	severe, severes := observer.New(zap.ErrorLevel)
	var output strings.Builder
	_, log := New(zap.New(zapcore.NewTee(info, severe), zap.AddCaller(), zap.ErrorOutput(zapcore.AddSync(&output)),
		zap.Hooks(func(zapcore.Entry) error { panic("host bug") })))
	log.Debug("dropped")
	log.With(zap.Int("a", 1)).Info("kept")
	require.Equal(t, 1, infos.Len())
	require.Zero(t, severes.Len())
	require.Contains(t, infos.All()[0].Caller.File, "guard_test.go")
	require.EqualValues(t, 1, infos.All()[0].ContextMap()["a"])
	require.Contains(t, output.String(), "Logger panicked: host bug")
}

func TestRepeatedPanicsAreLoggedSparsely(t *testing.T) {
	core, logs := observer.New(zap.ErrorLevel)
	f := Callback(zap.New(core), "OnMove", func(int) { panic("host bug") })
	for i := range 100 {
		f(i)
	}
	require.Equal(t, 7, logs.Len())
}

func TestWaitOutlastsContextUnlessHostCodeBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _ := New(zap.NewNop())
		done := make(chan struct{})
		time.AfterFunc(time.Minute, func() { close(done) })
		go g.Site("Dialer").DoContext(t.Context(), func() error { <-done; return nil })
		go g.Site("Trace").Run(func() { time.Sleep(time.Second) })
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorContains(t, g.Wait(ctx, done), "Trace")
		time.Sleep(time.Second)
		require.NoError(t, g.Wait(ctx, done), "the dialer is still within its own context")
	})
}
