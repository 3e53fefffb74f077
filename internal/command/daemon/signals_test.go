//go:build integration

package daemon

import (
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestOnlyTheHangupOfAClosedTerminalStopsANode(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		hangups := make(chan os.Signal, 2)
		stops := make(chan os.Signal, 2)
		var closed atomic.Bool
		go forwardHangup(hangups, stops, func() bool { return !closed.Load() }, t.Context().Done())

		hangups <- syscall.SIGHUP
		time.Sleep(time.Minute)
		require.Empty(t, stops, "it asked for a reload")

		hangups <- syscall.SIGHUP
		time.Sleep(hangupDelay / 2)
		closed.Store(true)
		time.Sleep(time.Minute)
		require.Len(t, stops, 1)

		hangups <- syscall.SIGHUP
		time.Sleep(time.Minute)
		require.Len(t, stops, 1, "a second signal would abort the stop")
	})
}
