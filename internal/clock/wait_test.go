package clock

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLoopWaitsForEachEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at := func(d time.Duration) <-chan struct{} {
			ch := make(chan struct{})
			time.AfterFunc(d, func() { close(ch) })
			return ch
		}
		ctx, cancel := CancelAfter(t.Context(), 100)
		defer cancel()
		wakes := []Wake{{After: 2}, {After: 50, On: at(7)}, {Or: at(9)}, {}}
		began := time.Now()
		var passes []time.Duration
		Loop(ctx, at(1), func() Wake {
			passes = append(passes, time.Since(began))
			return wakes[len(passes)-1]
		})
		require.Equal(t, []time.Duration{1, 3, 7, 9}, passes)
		require.ErrorIs(t, Sleep(ctx, time.Hour, nil), context.DeadlineExceeded)
	})
}
