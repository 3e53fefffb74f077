package httptransport

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
)

// A visit is one request for an upgrade, on a connection in memory.
type visit struct {
	*httptest.ResponseRecorder
	server, peer net.Conn
	done         chan struct{} // closed when the handler has returned
}

func (v *visit) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return v.server, bufio.NewReadWriter(bufio.NewReader(v.server), nil), nil
}

func startVisit(t *testing.T, l *Listener) *visit {
	v := &visit{ResponseRecorder: httptest.NewRecorder(), done: make(chan struct{})}
	v.server, v.peer = net.Pipe()
	t.Cleanup(func() { _ = v.peer.Close() })

	// The key is the example in RFC 6455.
	r := upgradeRequest(endpoint{url: &url.URL{Path: Path}})
	r.Header.Set(headerKey, "dGhlIHNhbXBsZSBub25jZQ==")
	go func() {
		defer close(v.done)
		l.ServeHTTP(v, r)
	}()
	return v
}

// readUntilClosed returns a channel that receives all that the peer has read.
func (v *visit) readUntilClosed() <-chan string {
	read := make(chan string, 1)
	go func() {
		text, _ := io.ReadAll(v.peer)
		read <- string(text)
	}()
	return read
}

func countReady[T any](channels []<-chan T) (n int) {
	synctest.Wait()
	for _, c := range channels {
		n += len(c)
	}
	return n
}

// startNode serves l with a transport that has a secret.
func startNode(t *testing.T, l *Listener) {
	node, err := transport.NewTCP(transport.TCPConfig{Listener: l, Secret: []byte(strings.Repeat("s", 32))})
	require.NoError(t, err)
	require.NoError(t, node.Start(transport.Identity{Cluster: "c", Name: "a"}, nil))
	t.Cleanup(func() { _ = node.Close() })
}

// Later releases must accept this request, and send this response.
func TestTheHandshakeIsThatOfAWebSocket(t *testing.T) {
	to, err := parseAddress("a.shop:8080", "http")
	require.NoError(t, err)
	r := upgradeRequest(to)
	require.Len(t, r.Header.Get(headerKey), 24)
	r.Header.Set(headerKey, "KEY")

	var request strings.Builder
	require.NoError(t, r.Write(&request))
	require.Equal(t, "GET /_stele HTTP/1.1\r\nHost: a.shop:8080\r\nUser-Agent: Go-http-client/1.1\r\nConnection: Upgrade\r\n"+
		"Sec-Websocket-Key: KEY\r\nSec-Websocket-Protocol: stele.v1\r\nSec-Websocket-Version: 13\r\nUpgrade: websocket\r\n\r\n", request.String())

	l := Listen("a")
	read := startVisit(t, l).readUntilClosed()
	conn, err := l.Accept()
	require.NoError(t, err)
	require.NoError(t, conn.Close())
	require.Equal(t, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nSec-Websocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"+
		"Sec-Websocket-Protocol: stele.v1\r\nUpgrade: websocket\r\n\r\n", <-read)
}

func TestRequestsThatWaitForTheNodeAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Listen("a")
		var visits []*visit
		for range maxWaiting {
			visits = append(visits, startVisit(t, l))
		}
		synctest.Wait()

		began := time.Now()
		extra := startVisit(t, l)
		<-extra.done
		require.Equal(t, http.StatusServiceUnavailable, extra.Code)
		require.Zero(t, time.Since(began))

		for _, v := range visits {
			<-v.done
			require.Equal(t, http.StatusServiceUnavailable, v.Code)
			require.Equal(t, waitTimeout, time.Since(began))
		}

		// The places are free again, and a request may come before the node.
		read := startVisit(t, l).readUntilClosed()
		time.Sleep(waitTimeout / 2)
		conn, err := l.Accept()
		require.NoError(t, err)
		require.NoError(t, conn.Close())
		require.Contains(t, <-read, "101")
	})
}

func TestConnectionsThatTheNodeDoesNotTakeAreClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Listen("a")
		l.start()
		var visits []*visit
		for range maxWaiting + 5 {
			visits = append(visits, startVisit(t, l))
			synctest.Wait() // until it writes its response
		}

		var closed []<-chan string
		for _, v := range visits {
			closed = append(closed, v.readUntilClosed())
		}
		require.Equal(t, 5, countReady(closed))

		time.Sleep(waitTimeout)
		require.Equal(t, len(closed), countReady(closed))
	})
}

func TestConnectionsThatDoNotAuthenticateAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Listen("a")
		startNode(t, l)

		var closed []<-chan string
		for range 600 {
			closed = append(closed, startVisit(t, l).readUntilClosed())
		}
		require.Equal(t, 600-512, countReady(closed))

		time.Sleep(3 * time.Second)
		require.Equal(t, 600, countReady(closed))
	})
}

func TestPeersThatDoNotReadKeepNoOtherPeerOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Listen("a")
		l.start()
		var stuck []*visit
		for range maxWaiting {
			stuck = append(stuck, startVisit(t, l))
		}
		synctest.Wait()

		began := time.Now()
		good := startVisit(t, l)
		good.readUntilClosed()
		conn, err := l.Accept()
		require.NoError(t, err)
		require.Equal(t, good.server, conn)
		require.Zero(t, time.Since(began))

		for _, v := range stuck {
			<-v.done
			require.Equal(t, writeTimeout, time.Since(began))
			require.Empty(t, <-v.readUntilClosed())
		}

		// The deadline of the response does not apply to the node's writes.
		time.Sleep(writeTimeout)
		_, err = conn.Write([]byte("later"))
		require.NoError(t, err)
	})
}

func TestCloseEndsAllWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Listen("a")
		l.start()
		upgraded := startVisit(t, l).readUntilClosed()
		synctest.Wait()

		began := time.Now()
		require.NoError(t, l.Close())
		require.NoError(t, l.Close())
		<-upgraded
		_, err := l.Accept()
		require.ErrorIs(t, err, net.ErrClosed)

		late := startVisit(t, l)
		<-late.done
		temporary, err := checkResponse(late.Result())
		require.ErrorContains(t, err, "no node is accepting connections")
		require.True(t, temporary)
		require.Zero(t, time.Since(began))
	})
}
