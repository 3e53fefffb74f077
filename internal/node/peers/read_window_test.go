package peers

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/transport"
)

// startRead enters w in the background. The channel gets the result.
func startRead(ctx context.Context, w *readWindow, flow *netaddr.Flow) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := w.enter(ctx, flow)
		result <- err
	}()
	synctest.Wait()
	return result
}

// inFullWindow runs a test with a window that one read has filled, and for which two more wait.
func inFullWindow(t *testing.T, test func(t *testing.T, w *readWindow, first *read, second, third <-chan error)) {
	virtual.Test(t, func(t *testing.T) {
		w := new(readWindow)
		flow := new(netaddr.Flow)
		first, err := w.enter(t.Context(), flow)
		require.NoError(t, err)

		second := startRead(t.Context(), w, flow)
		third := startRead(t.Context(), w, flow)
		require.Empty(t, second)
		test(t, w, first, second, third)
	})
}

func TestAResponseMakesRoomForTheOldestRead(t *testing.T) {
	inFullWindow(t, func(t *testing.T, w *readWindow, first *read, second, third <-chan error) {
		w.complete(first)
		require.NoError(t, <-second)
		synctest.Wait()
		require.Empty(t, third)
	})
}

func TestAnAbandonedReadCountsUntilALaterProbeEnds(t *testing.T) {
	for _, answered := range []bool{true, false} {
		inFullWindow(t, func(t *testing.T, w *readWindow, first *read, second, third <-chan error) {
			w.abandon(first)
			w.noteProbe(first.sent.Add(-time.Millisecond), answered)
			synctest.Wait()
			require.Empty(t, second)

			time.Sleep(overtakenAfter)
			w.noteProbe(time.Now(), answered)
			require.NoError(t, <-second)
			synctest.Wait()
			require.Empty(t, third)
		})
	}
}

func TestReadsThatAreOvertakenHoldNoRoom(t *testing.T) {
	inFullWindow(t, func(t *testing.T, w *readWindow, _ *read, second, third <-chan error) {
		time.Sleep(overtakenAfter)
		w.noteProbe(time.Now(), false)
		synctest.Wait()
		require.Empty(t, second, "the link may have stalled")

		w.noteProbe(time.Now(), true)
		require.NoError(t, <-second)
		require.NoError(t, <-third)
	})
}

func TestWaitingReadsFailWithThePeer(t *testing.T) {
	inFullWindow(t, func(t *testing.T, w *readWindow, first *read, second, third <-chan error) {
		w.fail(first, errors.Join(transport.ErrInterrupted, errors.New("reset")))
		for _, err := range []error{<-second, <-third} {
			require.ErrorContains(t, err, "reset")
			require.NotErrorIs(t, err, transport.ErrInterrupted, "it was not sent")
		}
		require.Zero(t, w.bytes)
	})
}

func TestACanceledWaitLeavesNothingBehind(t *testing.T) {
	inFullWindow(t, func(t *testing.T, w *readWindow, _ *read, _, _ <-chan error) {
		ctx, cancel := context.WithCancel(t.Context())
		canceled := startRead(ctx, w, new(netaddr.Flow))
		cancel()
		require.ErrorIs(t, <-canceled, context.Canceled)
		require.Equal(t, 2, w.waiting.Len())
	})
}
