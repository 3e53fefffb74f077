package transport_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/transport"
)

// pausingLink is thinLink with a queue of 4 s. Every 14 s, a loss pauses a frame for longer than PeerTimeout.
func pausingLink() pipenet.Link {
	l := thinLink
	l.Queue = 4 * time.Second
	l.LoseEvery = 300
	l.LossPause = 2 * l.Queue
	return l
}

func TestASlowFrameOutlastsThePauseAfterALoss(t *testing.T) {
	for _, sizes := range [][2]int{{slowFrame, 0}, {0, slowFrame}} {
		onLink(t, pausingLink(), func(l *linked) {
			require.NoError(l, l.call(l.patient(), sizes[0], sizes[1]))
			require.Zero(l, l.client.Stats().Reconnects)
		})
	}
}

func TestAPauseThatDoesNotEndClosesTheConnection(t *testing.T) {
	for _, sizes := range [][2]int{{slowFrame, 0}, {0, slowFrame}} {
		onLink(t, thinLink, func(l *linked) {
			const failsAfter = 8 * time.Second
			time.AfterFunc(failsAfter, func() { l.network.SetLink("m", pipenet.Link{BlackHole: true}) })
			ctx, cancel := context.WithTimeout(l.Context(), time.Hour)
			defer cancel()

			began := time.Now()
			require.ErrorIs(l, l.call(ctx, sizes[0], sizes[1]), transport.ErrInterrupted)
			require.Less(l, time.Since(began)-failsAfter, 17*time.Second, "the longest pause, and PeerTimeout")
		})
	}
}

func TestAHungCallAfterASlowFrameIsNoPause(t *testing.T) {
	onLink(t, thinLink, func(l *linked) {
		require.NoError(l, l.call(l.patient(), slowFrame, 0))
		time.Sleep(time.Millisecond)
		require.NoError(l, l.call(l.patient(), 0, 0)) // as a node's next probe

		began := time.Now()
		_, err := l.client.Call(l.patient(), "m", "wait", nil)
		require.ErrorIs(l, err, transport.ErrInterrupted)
		require.Equal(l, 2*time.Second, time.Since(began))
	})
}

func TestAFasterLinkIsAllowedNoPause(t *testing.T) {
	onLink(t, pipenet.Link{Delay: time.Millisecond, BitsPerSecond: 4_000_000}, func(l *linked) {
		const failsAfter = 3 * time.Second
		time.AfterFunc(failsAfter, func() { l.network.SetLink("m", pipenet.Link{BlackHole: true}) })

		began := time.Now()
		require.ErrorIs(l, l.call(l.patient(), 2<<20, 0), transport.ErrInterrupted)
		require.InDelta(l, 2, (time.Since(began) - failsAfter).Seconds(), 0.3)
	})
}
