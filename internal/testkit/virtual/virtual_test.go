package virtual_test

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestNoWorkIsSeenHalfDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var steps atomic.Int64
		work := func() {
			for range 10_000 {
				steps.Add(1)
				runtime.Gosched()
			}
		}
		time.AfterFunc(time.Second, work)
		virtual.Sleep(time.Second)
		require.EqualValues(t, 10_000, steps.Swap(0))

		time.AfterFunc(time.Second, work)
		require.True(t, virtual.Until(time.Minute, time.Second, func() bool { return steps.Load() > 0 }))
		require.EqualValues(t, 10_000, steps.Load())
		require.False(t, virtual.Until(time.Minute, time.Second, func() bool { return false }))
	})
}
