package httptransport

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/stelelog/stele/transport"
)

// maxResponse bounds the status line and headers of the response to an upgrade, in bytes.
const maxResponse = 64 << 10

// Dialer returns a function for the Dialer field of a stele.Config or stele.ClientConfig. The function
// connects to the [Listener] at an address, and is safe for concurrent use.
//
// An address is host:port, or a URL such as "https://a.shop/internal", to which [Path] is added.
// An address without a scheme uses plain HTTP if config is nil, and otherwise HTTPS. config
// holds the TLS settings for HTTPS, such as a private authority; nil trusts the system's authorities.
// The server may offer HTTP/2, but must also offer HTTP/1.1. If a name in Join resolves to several machines,
// the node dials their IP addresses, so set ServerName too. For a URL with a path, mount the listener at that
// path plus [Path].
//
// The function connects directly, whatever HTTP_PROXY says, and follows no redirects. If a server
// responds without upgrading the connection, the error gives the reason. It is a
// *[transport.HandshakeError], unless the node may only be down or busy.
func Dialer(config *tls.Config) func(ctx context.Context, network, addr string) (net.Conn, error) {
	d := dialer{scheme: "http", tls: new(tls.Config)}
	if config != nil {
		d = dialer{scheme: "https", tls: config.Clone()}
	}
	d.tls.NextProtos = []string{"http/1.1"} // a connection of HTTP/2 cannot be upgraded

	return d.dial
}

type dialer struct {
	scheme string // of an address that has none
	tls    *tls.Config
}

func (d dialer) dial(ctx context.Context, _, addr string) (net.Conn, error) {
	to, err := parseAddress(addr, d.scheme)
	if err != nil {
		return nil, fmt.Errorf("httptransport: invalid address: %w", err)
	}
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", to.hostPort)
	if err != nil {
		return nil, err
	}

	// Closing the socket interrupts the handshakes.
	stop := context.AfterFunc(ctx, func() { _ = socket.Close() })
	conn, err := d.handshake(socket, to)
	if !stop() {
		err = fmt.Errorf("httptransport: GET %s: %w", to.url, ctx.Err())
	}
	if err == nil {
		return conn, nil
	}

	_ = socket.Close()
	if refused, ok := errors.AsType[*transport.HandshakeError](err); ok {
		refused.Addr = addr
	}
	return nil, err
}

// handshake starts TLS on conn if the endpoint uses it, and then upgrades conn.
func (d dialer) handshake(conn net.Conn, to endpoint) (net.Conn, error) {
	failed := func(err error) error { return fmt.Errorf("httptransport: GET %s: %w", to.url, err) }

	if to.url.Scheme == "https" {
		config := d.tls.Clone()
		config.ServerName = cmp.Or(config.ServerName, to.url.Hostname())

		secure := tls.Client(conn, config)
		if err := secure.Handshake(); err != nil {
			return nil, classify(failed(err), transport.RefusedTLS)
		}
		conn = secure
	}

	if err := upgradeRequest(to).Write(conn); err != nil {
		return nil, failed(err)
	}
	r := bufio.NewReader(io.LimitReader(conn, maxResponse))
	response, err := readResponse(r)
	if err != nil {
		return nil, classify(failed(err), transport.RefusedProtocol)
	}

	switch temporary, err := checkResponse(response); {
	case err == nil:
		return withBuffered(conn, r), nil
	case temporary:
		return nil, failed(err)
	default:
		return nil, &transport.HandshakeError{Reason: transport.RefusedProtocol, Err: failed(err)}
	}
}

func upgradeRequest(to endpoint) *http.Request {
	var key [16]byte
	_, _ = rand.Read(key[:]) // never fails

	h := upgradeHeader()
	h.Set(headerKey, base64.StdEncoding.EncodeToString(key[:]))
	h.Set(headerVersion, "13")
	return &http.Request{Method: http.MethodGet, URL: to.url, Header: h}
}

// readResponse skips informational responses, such as the early hints of middleware. It leaves the body unread.
func readResponse(r *bufio.Reader) (*http.Response, error) {
	for {
		response, err := http.ReadResponse(r, nil)
		if err != nil || response.StatusCode == http.StatusSwitchingProtocols || response.StatusCode >= http.StatusOK {
			return response, err
		}
	}
}

// classify returns the error of a failed handshake as a refusal, unless the connection was only lost.
func classify(err error, reason transport.Refusal) error {
	op, isNetwork := errors.AsType[*net.OpError](err)
	alert := isNetwork && op.Op == "remote error" // in TLS 1.3, it can arrive after the handshake

	switch {
	case alert:
		return &transport.HandshakeError{Reason: transport.RefusedTLS, Err: err}
	case isNetwork, errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return err
	}
	return &transport.HandshakeError{Reason: reason, Err: err}
}

// checkResponse returns nil if a Listener has upgraded the connection, and otherwise the likely
// cause. temporary reports whether a later attempt may succeed without a change of configuration.
//
// The error quotes nothing from the response but its status code, because anyone may have sent it.
func checkResponse(r *http.Response) (temporary bool, err error) {
	status := r.StatusCode
	if status == http.StatusSwitchingProtocols && r.Header.Get(headerSubprotocol) == subprotocol {
		return false, nil
	}

	why := "check that the server has the listener at this path, and that the address has the right scheme"
	switch {
	case r.Header.Get(headerDeclined) != "" && declined[status] != "":
		why = declined[status]
		temporary = status == http.StatusServiceUnavailable
	case status >= http.StatusInternalServerError, status == http.StatusTooManyRequests, status == http.StatusRequestTimeout:
		why = "the node is down or busy, or a proxy or middleware cannot upgrade connections"
		temporary = true
	case status == http.StatusUnauthorized, status == http.StatusForbidden:
		why = "a proxy or middleware denies the request; exempt this path, because the node authenticates its peers"
	}
	return temporary, fmt.Errorf("not upgraded (status %d): %s", status, why)
}
