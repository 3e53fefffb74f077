package transport_test

import (
	"bytes"
	"context"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
)

// frameSink passes on the frames that it receives, and answers calls.
type frameSink struct {
	transport.Handler
	frames chan []byte
}

func (s frameSink) HandleFrame(_ transport.Peer, _ transport.Class, frame []byte) { s.frames <- frame }

func (frameSink) HandleCall(_ context.Context, _ transport.Peer, _ string, req []byte) ([]byte, error) {
	return req, nil
}

// A released frame can be overwritten without affecting what the peer receives.
func TestTCPReleasesWrittenFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var released []int
		p := newPipes()
		a := p.tcp(t, "a:1", func(c *transport.TCPConfig) {
			c.Release = func(frame []byte) {
				clear(frame)
				mu.Lock()
				defer mu.Unlock()
				released = append(released, len(frame))
			}
		})
		b := p.tcp(t, "b:1")
		sizes := []int{1, 20 << 10, 100, 3 << 20, 7 << 10}
		sink := frameSink{frames: make(chan []byte, len(sizes))}
		require.NoError(t, a.Start(transport.Identity{Cluster: "test", Name: "a"}, sink))
		defer a.Close()
		require.NoError(t, b.Start(transport.Identity{Cluster: "test", Name: "b"}, sink))
		defer b.Close()

		a.Send("nobody:1", transport.Append, []byte("dropped"))
		_, err := a.Call(t.Context(), "b:1", "echo", []byte("not a frame"))
		require.NoError(t, err)
		for _, size := range sizes {
			a.Send("b:1", transport.Append, bytes.Repeat([]byte{7}, size))
		}
		for _, size := range sizes {
			require.Equal(t, size, bytes.Count(<-sink.frames, []byte{7}))
		}
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		require.Equal(t, sizes, released)
	})
}
