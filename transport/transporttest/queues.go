package transporttest

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
)

const (
	// A flood has at most 1 GiB. Its frames are small, so that it also fills a queue that counts frames.
	floodFrameBytes = 4 << 10
	floodFrames     = 1 << 18
	burstFrames     = 64
	// mixedBursts is how many bursts alternate with a frame for another peer, whose queue must hold those.
	mixedBursts = 512

	// longestPause is how long a busy machine may delay a method that does not wait.
	longestPause = 4 * time.Second
)

// sendBurst sends burstFrames frames, and fails if Send waits.
func sendBurst(t *check, from *node, to string, class transport.Class, data []byte) {
	var took [burstFrames]time.Duration
	for i := range took {
		begun := time.Now()
		from.Send(to, class, data)
		took[i] = time.Since(begun)
		if took[i] >= longestPause {
			require.FailNow(t, "Send blocked for "+took[i].String())
		}
	}

	// A busy machine delays some calls, but not most.
	slices.Sort(took[:])
	require.Less(t, took[burstFrames/2], time.Millisecond, "Send blocked in most calls")
}

func sendReturnsAtOnce(t *check, net Network) {
	a, b := two(t, net)
	for _, class := range classes() {
		sendBurst(t, a, b.Addr(), class, []byte("x"))
		sendBurst(t, a, net.Nobody, class, []byte("x"))
	}
}

// flood sends to a stalled peer until the queue stays full, or floodFrames are sent.
func flood(t *check, from *node, to string, class transport.Class, data []byte) {
	dropped := func() uint64 { return from.Stats().Classes[class].FramesDropped }

	lostBursts := 0
	for sent := 0; sent < floodFrames && lostBursts < 4; sent += burstFrames {
		before := dropped()
		sendBurst(t, from, to, class, data)
		lost := dropped() - before

		lostBursts++
		if lost < burstFrames {
			lostBursts = 0
		}
		if lost > 0 {
			t.pause(5 * time.Millisecond) // the network's buffers may take more
		}
	}
}

// stall makes the frame handler block in one class until release is closed. It returns once a
// frame has blocked it. The handler counts the later frames of that class, except empty ones.
func stall(t *check, net Network, class transport.Class, release <-chan struct{}) (a, b *node, arrived *atomic.Int64) {
	arrived = new(atomic.Int64)
	a, b = two(t, net, func(n *node) {
		n.frame = func(from transport.Peer, got transport.Class, data []byte) {
			if got != class || len(data) == 0 {
				put(t, n.frames, frame{from, got, data})
			} else {
				arrived.Add(1)
			}
			if got == class {
				t.await(release)
			}
		}
	})

	a.Send(b.Addr(), class, nil)
	next(t, b.frames)
	return a, b, arrived
}

func fullQueueDelaysNothing(class transport.Class) func(*check, Network) {
	return func(t *check, net Network) {
		a, b, _ := stall(t, net, class, nil)
		c := begin(t, net.New(), identity("c"))
		data := pattern(1, min(floodFrameBytes, net.MaxFrame))
		a.Send(c.Addr(), class, nil)
		next(t, c.frames) // they are connected

		// A shared queue may recover after a timeout, or drop its oldest frames. So the other peer
		// gets frames throughout, and none of them may be lost or late.
		sent := 0
		sendToOther := func(data []byte) {
			a.Send(c.Addr(), class, data)
			sent++
		}
		for range mixedBursts {
			sendBurst(t, a, b.Addr(), class, data)
			sendToOther(nil)
		}
		flood(t, a, b.Addr(), class, data)
		sendToOther(data)

		flooded := time.Now()
		eventually(t, "all frames reach another peer, which needs a queue of its own", func() bool { return len(c.frames) == sent })
		require.Less(t, time.Since(flooded), longestPause, "the frames for another peer waited for the stalled one")

		for _, other := range classes() {
			if other != class {
				a.Send(b.Addr(), other, data)
			}
		}
		eventually(t, "the other classes arrive, which need queues of their own", func() bool { return len(b.frames) == 2 })

		begun := time.Now()
		require.NoError(t, a.Close())
		require.Less(t, time.Since(begun), longestPause, "Close must drop queued frames, and not wait for the peer")
	}
}

func queueIsBounded(t *check, net Network) {
	release := make(chan struct{})
	a, b, arrived := stall(t, net, transport.Append, release)
	flood(t, a, b.Addr(), transport.Append, pattern(1, min(floodFrameBytes, net.MaxFrame)))

	close(release)
	if a.Stats().Classes[transport.Append].FramesDropped > 0 {
		return
	}

	// The receiver may have dropped frames, which the sender cannot count.
	eventually(t, "frames arrive again", func() bool {
		a.Send(b.Addr(), transport.Append, nil)
		return len(b.frames) > 0
	})
	require.Less(t, arrived.Load(), int64(floodFrames), "no frame for a stalled peer was dropped")
}
