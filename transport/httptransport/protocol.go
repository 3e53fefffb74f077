package httptransport

import (
	"bufio"
	"bytes"
	"crypto/fips140"
	"crypto/sha1"
	"encoding/base64"
	"io"
	"net"
	"net/http"
)

// Path is the path at which the host mounts a [Listener]. It follows the prefix in the node's
// address, if that has one.
const Path = "/_stele"

const (
	upgradeTo   = "websocket"
	subprotocol = "stele.v1"

	headerKey         = "Sec-WebSocket-Key"
	headerAccept      = "Sec-WebSocket-Accept"
	headerVersion     = "Sec-WebSocket-Version"
	headerSubprotocol = "Sec-WebSocket-Protocol"

	// headerDeclined tells a Listener's own responses from those of proxies and middleware. Its value
	// is the subprotocol, and the status is one of those in declined.
	headerDeclined = "Stele-Declined"
)

// declined holds the meaning of each status with which a Listener declines to upgrade.
var declined = map[int]string{
	http.StatusUpgradeRequired: "the request arrived without its upgrade headers: " +
		"a proxy must forward this path as it does WebSockets, over HTTP/1.1",
	http.StatusNotImplemented: "the server cannot upgrade the connection: " +
		"middleware that wraps the http.ResponseWriter needs an Unwrap or Hijack method, or must leave this path out",
	http.StatusServiceUnavailable: "the server is running, but no node is accepting connections there",
}

// upgradeHeader returns the headers that a request for an upgrade and its response share.
func upgradeHeader() http.Header {
	h := http.Header{}
	h.Set("Connection", "Upgrade")
	h.Set("Upgrade", upgradeTo)
	h.Set(headerSubprotocol, subprotocol)
	return h
}

// acceptValue returns the value of headerAccept for a key (RFC 6455, section 4.2.2). Some proxies check it.
func acceptValue(key string) string {
	var sum [sha1.Size]byte
	fips140.WithoutEnforcement(func() { // the hash protects nothing, and must not panic in FIPS mode
		sum = sha1.Sum([]byte(key + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
	})
	return base64.StdEncoding.EncodeToString(sum[:])
}

// withBuffered returns a connection that begins with the bytes that r has read ahead from conn.
//
// Stele's protocol leaves none. The result is then conn itself, which matters: package transport
// uses a *net.TCPConn directly, but copies the data of any other type.
func withBuffered(conn net.Conn, r *bufio.Reader) net.Conn {
	if r.Buffered() == 0 {
		return conn
	}

	ahead, _ := r.Peek(r.Buffered()) // cannot fail
	return &prefixedConn{conn, io.MultiReader(bytes.NewReader(ahead), conn)}
}

type prefixedConn struct {
	net.Conn
	r io.Reader
}

func (c *prefixedConn) Read(p []byte) (int, error) { return c.r.Read(p) }
