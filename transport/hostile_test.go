package transport_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/transport"
)

var joinSecret = []byte("0123456789abcdef, at random")

func withSecret(c *transport.TCPConfig) { c.Secret = joinSecret }

// ofVersion2 changes a handshake message to that of a side with a secret and no TLS.
func ofVersion2(message []byte) []byte {
	message[4] = 2
	return withChecksum(message)
}

// recorder is a connection that records what is written to it.
type recorder struct {
	net.Conn
	mu      sync.Mutex
	written []byte
}

func (r *recorder) Write(b []byte) (int, error) {
	r.mu.Lock()
	r.written = append(r.written, b...)
	r.mu.Unlock()
	return r.Conn.Write(b)
}

func (r *recorder) all() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return bytes.Clone(r.written)
}

// recorded returns all the bytes that a dialer sends for one successful call.
func recorded(t *testing.T, p *pipes, addr string, change ...func(*transport.TCPConfig)) []byte {
	t.Helper()
	var rec *recorder
	p.wrap = func(c net.Conn) net.Conn {
		rec = &recorder{Conn: c}
		return rec
	}
	friend := p.tcp(t, "friend:1", change...)
	require.NoError(t, friend.Start(identity("friend"), &host{}))
	_, err := friend.Call(t.Context(), addr, "m", nil)
	require.NoError(t, err)
	require.NoError(t, friend.Close())
	p.wrap = nil
	return rec.all()
}

// A node that requires authentication disconnects every kind of unauthenticated peer in
// time and discloses nothing to it. Each is counted, and logged once a minute.
//
// Property: J16
func TestTCPHostilePeers(t *testing.T) {
	ca, other := newAuthority(t), newAuthority(t)
	identified := identity("friend")
	secret := []func(*transport.TCPConfig){withSecret}
	mutual := []func(*transport.TCPConfig){ca.load(t, "a")}
	friendly := ca.load(t, "friend")
	knock := ofVersion2(wire(t, "knock"))
	wrongProof := ofVersion2(wire(t, "proof"))
	talk := func(cfg *tls.Config, says []byte) func(net.Conn) {
		return func(s net.Conn) {
			tc := tls.Client(s, cfg)
			if tc.Handshake() == nil {
				_, _ = tc.Write(says)
				_, _ = io.Copy(io.Discard, tc)
			}
		}
	}
	afterKnock := func(says []byte) func(net.Conn) {
		return func(s net.Conn) {
			_, _ = s.Write(knock)
			_, _ = io.CopyN(io.Discard, s, 46) // the challenge
			talk(&tls.Config{InsecureSkipVerify: true}, says)(s)
		}
	}
	client := func(from *authority, name string, protocols ...string) *tls.Config {
		cfg := &tls.Config{InsecureSkipVerify: true, NextProtos: protocols}
		if from != nil {
			cfg.Certificates = []tls.Certificate{from.issue(t, name)}
		}
		return cfg
	}
	hello := transport.Hello(transport.Peer{Identity: identified})
	for name, c := range map[string]struct {
		node   []func(*transport.TCPConfig)
		says   []byte
		does   func(net.Conn) // used instead of says
		hears  int            // expected response size; -1 means a TLS alert and encrypted data
		slowly bool           // sends one byte per second
		waits  bool           // only the timeout closes it
		grace  time.Duration  // the time that a thin link would need for the bytes so far
		replay []func(*transport.TCPConfig)
	}{
		"plain, slow loris":           {says: hello, slowly: true, waits: true},
		"plain, http":                 {says: []byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n")},
		"plain, garbage":              {says: bytes.Repeat([]byte{0x5a}, 10_000)},
		"plain, a TLS client":         {does: talk(client(ca, "friend", "stele/1"), hello)},
		"plain, a peer with a secret": {says: knock, hears: 15},

		"secret, http":                 {node: secret, says: []byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n")},
		"secret, garbage":              {node: secret, says: bytes.Repeat([]byte{0x5a}, 10_000)},
		"secret, slow loris":           {node: secret, says: knock, slowly: true, waits: true},
		"secret, knocks only":          {node: secret, says: knock, hears: 46, waits: true},
		"secret, slow after the knock": {node: secret, does: afterKnock(nil), hears: -1, waits: true, grace: 20 * time.Second},
		"secret, hello without proof":  {node: secret, says: hello, hears: 15},
		"secret, hello in its place":   {node: secret, does: afterKnock(hello), hears: -1},
		"secret, wrong proof":          {node: secret, does: afterKnock(wrongProof), hears: -1},
		"secret, proof in clear text":  {node: secret, says: append(bytes.Clone(knock), wrongProof...), hears: 46},
		"secret, without encryption":   {node: secret, says: wire(t, "knock"), hears: 15},
		"secret, replayed handshake":   {node: secret, replay: secret, hears: 46},
		"secret, plain one replayed":   {node: secret, says: append(bytes.Clone(knock), wire(t, "hello-sealed")...), hears: 46},

		"TLS, http":                     {node: mutual, says: []byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n")},
		"TLS, garbage":                  {node: mutual, says: bytes.Repeat([]byte{0x5a}, 10_000)},
		"TLS, plain hello":              {node: mutual, says: hello},
		"TLS, slow loris":               {node: mutual, says: []byte{22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3, 0, 0}, slowly: true, waits: true},
		"TLS, https":                    {node: mutual, does: talk(client(nil, "", "h2", "http/1.1"), hello), hears: 7},
		"TLS, another protocol unnamed": {node: mutual, does: talk(client(ca, "friend"), hello), hears: 7},
		"TLS 1.2": {node: mutual, does: func(s net.Conn) {
			cfg := client(ca, "friend", "stele/1")
			cfg.MaxVersion = tls.VersionTLS12
			talk(cfg, hello)(s)
		}, hears: 7},
		"TLS, no certificate":           {node: mutual, does: talk(client(nil, "", "stele/1"), hello), hears: -1},
		"TLS, another authority":        {node: mutual, does: talk(client(other, "friend", "stele/1"), hello), hears: -1},
		"TLS, another node's name":      {node: mutual, does: talk(client(ca, "foe", "stele/1"), hello), hears: -1},
		"TLS, replayed":                 {node: mutual, replay: []func(*transport.TCPConfig){friendly}, hears: -1},
		"TLS, says nothing after it":    {node: mutual, does: talk(client(ca, "friend", "stele/1"), nil), hears: -1, waits: true, grace: 20 * time.Second},
		"TLS, a slow hello after it":    {node: mutual, does: talk(client(ca, "friend", "stele/1"), hello[:30]), hears: -1, waits: true, grace: 20 * time.Second},
		"TLS, http after the handshake": {node: mutual, does: talk(client(ca, "friend", "stele/1"), []byte("GET / HTTP/1.1\r\n\r\n")), hears: -1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				core, logs := observer.New(zap.WarnLevel)
				p := newPipes()
				p.make = pipenet.Pipe
				var reached atomic.Int64
				node := p.tcp(t, "a:1", append([]func(*transport.TCPConfig){func(cfg *transport.TCPConfig) { cfg.Logger = zap.New(core) }}, c.node...)...)
				start(t, node, "a", &host{call: func(context.Context, transport.Peer, string, []byte) ([]byte, error) {
					reached.Add(1)
					return nil, nil
				}})
				says := c.says
				if c.replay != nil {
					says = recorded(t, p, "a:1", c.replay...)
				}
				friends := reached.Load()
				began := node.Stats()
				probeAddr := func() {
					now := time.Now()
					heard := &readRecorder{Conn: p.dialRaw(t, "evil", "a:1")}
					var talking sync.WaitGroup
					talking.Go(func() {
						switch {
						case c.does != nil:
							c.does(heard)
							_ = heard.Close()
						case c.slowly:
							for i := range says {
								if _, err := heard.Write(says[i : i+1]); err != nil {
									return
								}
								pass(time.Second)
							}
						default:
							_, _ = heard.Write(says)
						}
					})
					if c.does == nil {
						_, _ = io.Copy(io.Discard, heard)
					}
					talking.Wait()
					took := time.Since(now)
					if !c.waits {
						require.Zero(t, took)
					} else {
						require.LessOrEqual(t, took, 4*time.Second+c.grace)
						require.GreaterOrEqual(t, took, 3*time.Second)
					}
					if c.hears >= 0 {
						require.Len(t, heard.all, c.hears)
					}
					for _, word := range []string{"test", "friend", "DNS name"} { // ciphertext has shorter words by chance
						require.NotContains(t, string(heard.all), word)
					}
				}
				probes := uint64(6)
				if c.grace > 0 {
					probes = 2 // all within one minute
				}
				for range probes {
					probeAddr()
					synctest.Wait()
				}
				require.Equal(t, 1, logs.Len(), "%v", logs.All())
				pass(time.Minute)
				probeAddr()
				synctest.Wait()
				require.Equal(t, 2, logs.Len())
				now := node.Stats()
				if c.waits {
					require.Equal(t, began.Unfinished+probes+1, now.Unfinished)
				} else {
					require.Equal(t, began.Refused+probes+1, now.Refused)
				}
				require.Equal(t, began.Accepted, now.Accepted)
				require.Equal(t, friends, reached.Load())
			})
		})
	}
}

// readRecorder is a connection that records what is read from it.
type readRecorder struct {
	net.Conn
	all []byte
}

func (h *readRecorder) Read(b []byte) (int, error) {
	n, err := h.Conn.Read(b)
	h.all = append(h.all, b[:n]...)
	return n, err
}

// An impostor at a member's address learns nothing about the dialer and receives no call.
//
// Property: J16
func TestTCPImpostors(t *testing.T) {
	ca, other := newAuthority(t), newAuthority(t)
	expecting := func(c *transport.TCPConfig) { c.PeerName = func(string) string { return "b" } }
	for name, c := range map[string]struct {
		dialler  []func(*transport.TCPConfig)
		impostor func(t *testing.T, p *pipes) // listens at b:1
		want     transport.Refusal            // 0 if it only disconnects or times out
	}{
		"another node": {[]func(*transport.TCPConfig){expecting}, node("c"), transport.RefusedName},
		"another node, secret": {
			[]func(*transport.TCPConfig){expecting, withSecret}, node("c", withSecret), transport.RefusedName,
		},
		"another secret": {
			[]func(*transport.TCPConfig){withSecret},
			node("b", func(c *transport.TCPConfig) { c.Secret = []byte("0123456789abcdef, another") }), transport.RefusedSilently,
		},
		"no secret":  {[]func(*transport.TCPConfig){withSecret}, node("b"), transport.RefusedSilently},
		"reflection": {[]func(*transport.TCPConfig){withSecret}, listenWith(t, encrypts(ca.issue(t, "b"), reflect)), transport.RefusedSecret},
		"challenge, then a proof made up": {
			[]func(*transport.TCPConfig){withSecret}, listenWith(t, encrypts(ca.issue(t, "b"), says(ofVersion2(transport.HandshakeMessage(7, make([]byte, 32)))))), transport.RefusedSecret,
		},
		"a welcome at once": {[]func(*transport.TCPConfig){withSecret}, listenWith(t, says(wire(t, "welcome"))), transport.RefusedProtocol},
		"challenge, then welcome": {
			[]func(*transport.TCPConfig){withSecret}, listenWith(t, encrypts(ca.issue(t, "b"), says(ofVersion2(wire(t, "welcome"))))), transport.RefusedProtocol,
		},
		"http":                   {[]func(*transport.TCPConfig){withSecret}, listenWith(t, says([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))), transport.RefusedProtocol},
		"silence":                {[]func(*transport.TCPConfig){withSecret}, listenWith(t, says()), 0},
		"TLS, another node":      {[]func(*transport.TCPConfig){expecting, ca.load(t, "a")}, node("c", ca.load(t, "c")), transport.RefusedTLS},
		"TLS, another authority": {[]func(*transport.TCPConfig){expecting, ca.load(t, "a")}, node("b", other.load(t, "b")), transport.RefusedTLS},
		"TLS, a plain node":      {[]func(*transport.TCPConfig){expecting, ca.load(t, "a")}, node("b"), 0},
		"TLS, a name not its own, at an unknown address": {
			[]func(*transport.TCPConfig){ca.load(t, "a")}, node("b", func(cfg *transport.TCPConfig) {
				cert := ca.issue(t, "c")
				cfg.ServerTLS = &tls.Config{Certificates: []tls.Certificate{cert}, NextProtos: []string{"stele/1"}, ClientAuth: tls.RequireAnyClientCert}
			}), transport.RefusedName,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPipes()
				p.make = pipenet.Pipe
				core, logs := observer.New(zap.WarnLevel)
				c.impostor(t, p)
				var rec *recorder
				p.wrap = func(c net.Conn) net.Conn {
					rec = &recorder{Conn: c}
					return rec
				}
				a := p.tcp(t, "a:1", append([]func(*transport.TCPConfig){func(cfg *transport.TCPConfig) { cfg.Logger = zap.New(core) }}, c.dialler...)...)
				start(t, a, "a", &host{})
				for range 3 {
					_, err := a.Call(t.Context(), "b:1", "m", []byte("of the request"))
					require.ErrorIs(t, err, transport.ErrUnreachable)
					var refused *transport.HandshakeError
					require.Equal(t, c.want != 0, errors.As(err, &refused), "%v", err)
					if c.want != 0 {
						require.Equal(t, c.want, refused.Reason, "%v", err)
						require.Equal(t, "b:1", refused.Addr)
					}
				}
				require.Equal(t, 1, logs.Len())
				require.NotContains(t, string(rec.all()), "of the request")
				if strings.HasPrefix(name, "another node") { // it has proven the secret, if there is one
					return
				}
				require.NotContains(t, string(rec.all()), "test", "the cluster's name")
			})
		})
	}
}

// node starts a real node with the given name at b:1.
func node(name string, change ...func(*transport.TCPConfig)) func(*testing.T, *pipes) {
	return func(t *testing.T, p *pipes) {
		tr := p.tcp(t, "b:1", change...)
		start(t, tr, name, &host{call: func(context.Context, transport.Peer, string, []byte) ([]byte, error) {
			t.Error("it was given a call")
			return nil, nil
		}})
	}
}

// listenWith starts a listener at b:1 that calls do on each connection.
func listenWith(t *testing.T, do func(net.Conn)) func(*testing.T, *pipes) {
	return func(t *testing.T, p *pipes) {
		l := p.listen("b:1")
		var serving sync.WaitGroup
		t.Cleanup(func() {
			_ = l.Close()
			serving.Wait()
		})
		serving.Go(func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				serving.Go(func() {
					do(c)
					_ = c.Close()
				})
			}
		})
	}
}

// encrypts returns a knock as the challenge, starts the secret's TLS session, and calls then on it.
func encrypts(cert tls.Certificate, then func(net.Conn)) func(net.Conn) {
	return func(c net.Conn) {
		if echoAs(c, 5) {
			then(tls.Server(c, &tls.Config{Certificates: []tls.Certificate{cert}}))
		}
	}
}

// reflect returns a proof as the counterproof.
func reflect(c net.Conn) {
	if echoAs(c, 7) {
		_, _ = io.Copy(io.Discard, c)
	}
}

// echoAs reads a message of 46 bytes, and returns its body in one of another kind.
func echoAs(c net.Conn, kind byte) (ok bool) {
	b := make([]byte, 14+32)
	if _, err := io.ReadFull(c, b); err != nil {
		return false
	}

	_, err := c.Write(ofVersion2(transport.HandshakeMessage(kind, b[14:])))
	return err == nil
}

// says responds to each 46 bytes with the next response, and then only reads.
func says(answers ...[]byte) func(net.Conn) {
	return func(c net.Conn) {
		for _, a := range answers {
			if _, err := io.ReadFull(c, make([]byte, 46)); err != nil {
				return
			}
			_, _ = c.Write(a)
		}
		_, _ = io.Copy(io.Discard, c)
	}
}
