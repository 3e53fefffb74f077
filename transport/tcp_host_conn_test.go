package transport_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
)

// slowToClose keeps carrying data for a moment after Close is called, as a multiplexer's stream may.
type slowToClose struct{ net.Conn }

func (c slowToClose) Close() error {
	time.Sleep(10 * time.Millisecond)
	return c.Conn.Close()
}

func TestAClosingHostConnectionDeliversNothing(t *testing.T) {
	inCluster := func(name string, cluster byte) transport.Identity {
		id := identity(name)
		id.ClusterID[0] = cluster
		return id
	}

	synctest.Test(t, func(t *testing.T) {
		p := newPipes()
		p.make = func() (net.Conn, net.Conn) {
			dialed, accepted := net.Pipe()
			return dialed, slowToClose{accepted}
		}

		var frames, calls, streamed atomic.Int64
		a := p.tcp(t, "a:1")
		b := p.tcp(t, "b:1")
		start(t, a, "a", &host{})
		start(t, b, "b", &host{
			frame: func(transport.Peer, transport.Class, []byte) { frames.Add(1) },
			call: func(context.Context, transport.Peer, string, []byte) ([]byte, error) {
				calls.Add(1)
				return nil, nil
			},
			stream: func(_ context.Context, _ transport.Peer, _ string, s transport.Stream) error {
				for {
					if _, err := s.Read(make([]byte, 1)); err != nil {
						return err
					}
					streamed.Add(1)
				}
			},
		})

		a.SetIdentity(inCluster("a", 1))
		stream, err := a.OpenStream(t.Context(), "b:1", "m")
		require.NoError(t, err)
		defer stream.Close()

		sendOneOfEach := func() error {
			a.Send("b:1", transport.Append, []byte{1})
			_, _ = stream.Write([]byte{1}) // the handler counts what arrives
			_, err := a.Call(t.Context(), "b:1", "m", nil)
			synctest.Wait()
			return err
		}
		require.NoError(t, sendOneOfEach())

		b.SetIdentity(inCluster("b", 2))
		require.Error(t, sendOneOfEach())

		assert.EqualValues(t, 1, frames.Load(), "frames")
		assert.EqualValues(t, 1, calls.Load(), "calls")
		assert.EqualValues(t, 1, streamed.Load(), "bytes of the stream")
	})
}
