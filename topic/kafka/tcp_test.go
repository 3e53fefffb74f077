package kafka

import (
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// A smallBufferListener keeps the kernel from absorbing a response that is not read.
type smallBufferListener struct{ net.Listener }

func (l smallBufferListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		err = c.(*net.TCPConn).SetWriteBuffer(200 << 10)
	}
	return c, err
}

// TestSlowClientsOverTCP uses real sockets and the default settings. The slow clients finish
// last, which they could not if the others had waited for them to be disconnected.
func TestSlowClientsOverTCP(t *testing.T) {
	longtest.Skip(t)
	f := start(t, 1, func(cfg *stele.Config) { cfg.Tick = 20 * time.Millisecond }) // in real time
	f.create("t", stele.TopicConfig{})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var served sync.WaitGroup
	served.Go(func() { assert.NoError(t, Serve(f.ctx, f.Node(0), smallBufferListener{l}, Config{})) })
	t.Cleanup(served.Wait)
	dial := func() *client {
		c, err := net.Dial("tcp", l.Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		require.NoError(t, c.(*net.TCPConn).SetReadBuffer(64<<10))
		return &client{c, t}
	}
	f.Leader("t", 0)
	c, batch := dial(), batchOf(noise(100, 1000)...)
	for range 50 {
		require.Zero(t, c.produce("t", batch).code)
	}
	fetch := fetchRequest("t", 0)
	fetch.Topics[0].Partitions[0].PartitionMaxBytes = 50 << 20

	unread := map[*client]int64{}
	for range 20 {
		slow := dial()
		slow.send(fetch)
		var size uint32
		require.NoError(t, binary.Read(slow, be, &size))
		require.Greater(t, size, uint32(600<<10), "the socket buffers could hold it")
		unread[slow] = int64(size)
	}
	large := produceRequest("t", 0, make([]byte, 97<<20))
	frame := encode(large)
	unsent := []struct {
		*client
		sent int
	}{{dial(), 1000}, {dial(), len(frame) - 1}}
	for _, slow := range unsent {
		_, err := slow.Write(frame[:slow.sent])
		require.NoError(t, err)
	}

	for _, size := range []int{2000, 1 << 20} {
		require.Zero(t, c.produce("t", batchOf(valuesOf(1, size)...)).code)
	}
	require.Positive(t, countOf(fetched(c.do(fetch))[0]))

	for slow, size := range unread {
		_, err := io.CopyN(io.Discard, slow, size)
		require.NoError(t, err)
	}
	for _, slow := range slices.Backward(unsent) { // the second holds the memory that the first needs
		_, err := slow.Write(frame[slow.sent:])
		require.NoError(t, err)
		require.Equal(t, errMessageTooLarge, outcomeOf(slow.receive(large)).code)
	}
}
