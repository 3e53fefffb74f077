package transport

import (
	"bytes"
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

// scriptedConn yields the chunks of a peer, each by itself, and calls waits before each.
type scriptedConn struct {
	net.Conn
	chunks [][]byte
	waits  func()
	chunk  bytes.Reader
}

func (s *scriptedConn) Read(b []byte) (int, error) {
	if s.chunk.Len() == 0 {
		if len(s.chunks) == 0 {
			return 0, io.EOF
		}
		s.waits()
		s.chunk.Reset(s.chunks[0])
		s.chunks = s.chunks[1:]
	}
	return s.chunk.Read(b)
}

func TestAReaderWaitsWithoutItsBufferAfterAPing(t *testing.T) {
	ping := appendFrame(nil, framePing, nil, nil)

	for _, size := range []int{1, restBuffer - frameHeaderSize, restBuffer, 3 * readBuffer} {
		body := bytes.Repeat([]byte{7}, size)
		message := appendFrame(nil, frameMessage, nil, body)
		wire := &scriptedConn{chunks: [][]byte{ping, message, message, append(ping, message...), ping, ping}}
		c := new(TCP).newConn(wire, wire)

		var held []bool
		wire.waits = func() { held = append(held, c.br != nil) }

		received := 0
		err := c.receive(size, func(_ frameKind, payload []byte) error {
			require.Equal(t, body, payload)
			received++
			return nil
		})
		require.ErrorIs(t, err, errHungUp)
		require.Equal(t, 3, received)
		require.Equal(t, []bool{true, false, true, true, true, false}, held)
	}
}
