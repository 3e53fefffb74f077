package transport_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
)

// Many nodes behind one address reconnect at once and exceed MaxHandshakes. They evict each
// other, but all eventually connect.
func TestTCPHerd(t *testing.T) {
	const herd = 6 // nodes, with four connections each
	ca := newAuthority(t)
	few := func(c *transport.TCPConfig) { c.MaxHandshakes = 8 }
	b := loopback(t, "127.0.0.1:0", ca.load(t, "b"), withSecret, few)
	start(t, b, "b", &host{})
	began := time.Now()
	var all sync.WaitGroup
	for n := range herd {
		name := fmt.Sprint("a", n)
		a := loopback(t, "127.0.0.1:0", ca.load(t, name), withSecret, few)
		start(t, a, name, &host{})
		all.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			for {
				for class := range transport.NumClasses {
					a.Send(b.Addr(), class, []byte("frame"))
				}
				_, err := a.Call(ctx, b.Addr(), "m", nil)
				if sent := a.Stats().Classes; err == nil && sent[0].FramesSent > 0 && sent[1].FramesSent > 0 && sent[2].FramesSent > 0 {
					return
				}
				if !assert.NoError(t, ctx.Err()) {
					return
				}
			}
		})
	}
	all.Wait()
	t.Logf("%d connections in %v, %d tries unfinished", b.Stats().Accepted, time.Since(began), b.Stats().Unfinished)
	require.Zero(t, b.Stats().Refused)
}

// Clients that return in a crowd time out, are evicted or give up. None of that says that they are strangers.
func TestAnUnfinishedHandshakeIsNoRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := tappedPipes()
		node := p.tcp(t, "a:1", withSecret, func(c *transport.TCPConfig) { c.MaxHandshakes = 8 })
		start(t, node, "a", &host{})

		for i := range 12 {
			conn := p.dialRaw(t, "crowd", "a:1")
			if i%2 == 0 {
				_, _ = conn.Write(ofVersion2(wire(t, "knock"))) // it may have been evicted
			}
			synctest.Wait()
			if i < 2 {
				require.NoError(t, conn.Close())
			}
		}
		pass(time.Minute)
		require.Zero(t, node.Stats().Refused)
		require.EqualValues(t, 12, node.Stats().Unfinished)

		stranger := p.tcp(t, "stranger:1", func(c *transport.TCPConfig) { c.Secret = []byte("another secret, at random") })
		start(t, stranger, "stranger", &host{})
		_, err := stranger.Call(t.Context(), "a:1", "m", nil)
		require.ErrorIs(t, err, transport.ErrUnreachable)
		synctest.Wait()
		require.EqualValues(t, 1, node.Stats().Refused)
	})
}
