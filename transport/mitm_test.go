package transport_test

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"hash/crc32"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/transport"
)

// The secret authenticates a peer even if TLS does not. A man in the middle has two TLS
// sessions, and the MACs are bound to one.
//
// Property: J16
func TestTCPSecretIsBoundToTLS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		p := newPipes()
		p.make = pipenet.Pipe
		trusting := func(c *transport.TCPConfig) {
			withSecret(c)
			c.ServerTLS = &tls.Config{Certificates: []tls.Certificate{ca.issue(t, "b")}, MinVersion: tls.VersionTLS13}
			c.ClientTLS = &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13}
		}
		a, b := p.tcp(t, "a:1", trusting), p.tcp(t, "b:1", trusting)
		start(t, a, "a", &host{})
		start(t, b, "b", &host{})
		_, err := a.Call(t.Context(), "b:1", "m", nil)
		require.NoError(t, err, "it works without one")

		middle := p.listen("middle:1")
		var passing sync.WaitGroup
		defer passing.Wait()
		passing.Go(func() {
			from, err := middle.Accept()
			if err != nil {
				return
			}
			to, err := p.dialFrom("middle")(t.Context(), "tcp", "b:1")
			if err != nil {
				return
			}
			in := tls.Server(from, &tls.Config{Certificates: []tls.Certificate{ca.issue(t, "middle")}})
			out := tls.Client(to, &tls.Config{InsecureSkipVerify: true})
			passing.Go(func() {
				_, _ = io.Copy(out, in)
				_ = to.Close()
			})
			_, _ = io.Copy(in, out)
			_ = from.Close()
		})
		_, err = a.Call(t.Context(), "middle:1", "m", nil)
		var refused *transport.HandshakeError
		require.ErrorAs(t, err, &refused)
		require.Equal(t, transport.RefusedSilently, refused.Reason)
		require.EqualValues(t, 1, b.Stats().CallsServed)
		_ = middle.Close()
	})
}

// The secret works over TLS connections supplied by the application, even if the transport sees
// TLS on one side only.
func TestTCPSecretOverCustomTLS(t *testing.T) {
	ca := newAuthority(t)
	cfg := &tls.Config{Certificates: []tls.Certificate{ca.issue(t, "b")}, InsecureSkipVerify: true}
	for name, client := range map[string]func(*tls.Conn) net.Conn{
		"before its handshake": func(c *tls.Conn) net.Conn { return c },
		"after it":             func(c *tls.Conn) net.Conn { _ = c.Handshake(); return c },
		"hidden":               func(c *tls.Conn) net.Conn { return struct{ net.Conn }{c} },
	} {
		t.Run(name, func(t *testing.T) {
			a := loopback(t, "127.0.0.1:0", withSecret, func(c *transport.TCPConfig) {
				c.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
					under, err := (&net.Dialer{}).DialContext(ctx, network, addr)
					if err != nil {
						return nil, err
					}
					return client(tls.Client(under, cfg)), nil
				}
			})
			b := loopback(t, "", withSecret, func(c *transport.TCPConfig) {
				ln, err := tls.Listen("tcp", "127.0.0.1:0", cfg)
				require.NoError(t, err)
				c.Listener = ln
			})
			start(t, a, "a", &host{})
			start(t, b, "b", &host{})
			_, err := a.Call(t.Context(), b.Addr(), "m", nil)
			require.NoError(t, err)
		})
	}
}

// The knock and the challenge precede the encryption. A man in the middle can neither alter their lane or protocol
// version, nor turn the encryption off.
//
// Property: J16
func TestTCPSecretAuthenticatesHeaders(t *testing.T) {
	const knock, challenge = 4, 5
	const newest, lane = 4, 7
	for name, c := range map[string]struct {
		kind byte
		at   int
		to   byte
	}{
		"nothing":                     {},
		"lane of knock":               {knock, lane, 4},
		"higher version of knock":     {knock, newest, 3},
		"higher version of challenge": {challenge, newest, 3},
		"lower version of knock":      {knock, newest, 1},
		"lower version of challenge":  {challenge, newest, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, _ := tappedPipes()
				a, b := p.tcp(t, "a:1", withSecret), p.tcp(t, "b:1", withSecret)
				start(t, a, "a", &host{})
				start(t, b, "b", &host{})
				startProxy(t, p, "b:1", func(g []byte) []byte {
					if g[6] != c.kind {
						return g
					}
					g[c.at] = c.to
					return withChecksum(g)
				})

				_, err := a.Call(t.Context(), "middle:1", "m", nil)
				if c.kind == 0 {
					require.NoError(t, err)
					return
				}
				require.ErrorIs(t, err, transport.ErrUnreachable)
				synctest.Wait()
				require.Zero(t, b.Stats().Accepted)
			})
		})
	}
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// withChecksum corrects the checksum of a changed handshake message.
func withChecksum(g []byte) []byte {
	binary.LittleEndian.PutUint32(g[10:], crc32.Update(crc32.Checksum(g[:10], castagnoli), castagnoli, g[14:]))
	return g
}

// startProxy accepts one connection at middle:1 and relays it to an address, applying change to
// the first handshake message of each side.
func startProxy(t *testing.T, p *pipes, to string, change func(msg []byte) []byte) {
	middle := p.listen("middle:1")
	var passing sync.WaitGroup
	t.Cleanup(func() {
		_ = middle.Close()
		passing.Wait()
	})
	passing.Go(func() {
		from, err := middle.Accept()
		if err != nil {
			return
		}
		on, err := p.dialFrom("middle")(t.Context(), "tcp", to)
		if err != nil {
			return
		}
		passing.Go(func() {
			relayHandshake(on, from, change)
			_ = on.Close()
		})
		relayHandshake(from, on, change)
		_ = from.Close()
	})
}

// relayHandshake relays the first handshake message through change, and then everything else unchanged.
func relayHandshake(dst, src net.Conn, change func(msg []byte) []byte) {
	head := make([]byte, 14)
	if _, err := io.ReadFull(src, head); err != nil {
		return
	}
	body := make([]byte, int(head[8])|int(head[9])<<8)
	if _, err := io.ReadFull(src, body); err != nil {
		return
	}

	_, _ = dst.Write(change(append(head, body...)))
	_, _ = io.Copy(dst, src)
}
