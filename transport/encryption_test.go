package transport_test

import (
	"bytes"
	"crypto/tls"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/transport"
)

const confidential = "a confidential record"

// A tap keeps what the connections of a network carry, in both directions.
type tap struct {
	mu   sync.Mutex
	ends []*recorder
}

func tappedPipes() (*pipes, *tap) {
	p := newPipes()
	w := new(tap)
	p.make = func() (net.Conn, net.Conn) {
		x, y := pipenet.Pipe()
		dialed := &recorder{Conn: x}
		accepted := &recorder{Conn: y}

		w.mu.Lock()
		defer w.mu.Unlock()
		w.ends = append(w.ends, dialed, accepted)
		return dialed, accepted
	}
	return p, w
}

func (w *tap) carried() (all []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, end := range w.ends {
		all = append(all, end.all()...)
	}
	return all
}

// exchange sends text in a call and its response, in a frame of each class, and in a stream.
func exchange(t *testing.T, from, to *transport.TCP, text string) {
	t.Helper()
	resp, err := from.Call(t.Context(), to.Addr(), "m", []byte(text))
	require.NoError(t, err)
	require.Equal(t, text, string(resp))

	for class := range transport.NumClasses {
		before := to.Stats().Classes[class].FramesReceived
		from.Send(to.Addr(), class, []byte(text))
		synctest.Wait()
		require.Equal(t, before+1, to.Stats().Classes[class].FramesReceived)
	}

	stream, err := from.OpenStream(t.Context(), to.Addr(), "m")
	require.NoError(t, err)
	defer stream.Close()
	_, err = stream.Write([]byte(text))
	require.NoError(t, err)
	require.NoError(t, stream.CloseWrite())
	_, err = io.ReadAll(stream)
	require.NoError(t, err)
}

func TestASecretEncryptsAllTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, wire := tappedPipes()
		a := p.tcp(t, "a:1", withSecret)
		b := p.tcp(t, "b:1", withSecret)
		start(t, a, "alice-the-node", &host{})
		start(t, b, "bob-the-node", &host{})

		exchange(t, a, b, confidential)
		require.False(t, bytes.Contains(wire.carried(), []byte(confidential)), "the data is readable")
		require.False(t, bytes.Contains(wire.carried(), []byte("-the-node")), "the names are readable")
	})
}

func TestOnlyASecretWithoutTLSStartsASessionOfItsOwn(t *testing.T) {
	ca := newAuthority(t)
	lowLevel := func(c *transport.TCPConfig) {
		c.ServerTLS = &tls.Config{Certificates: []tls.Certificate{ca.issue(t, "n")}}
		c.ClientTLS = &tls.Config{InsecureSkipVerify: true}
	}
	type settings = []func(*transport.TCPConfig)

	// Each session adds 22 bytes to a small frame: a record's header, its type and its tag.
	for name, c := range map[string]struct {
		settings settings
		sessions int
	}{
		"no credential":          {nil, 0},
		"a secret":               {settings{withSecret}, 1},
		"a secret and TLS":       {settings{withSecret, ca.load(t, "n")}, 1},
		"a secret and ServerTLS": {settings{withSecret, lowLevel}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, wire := tappedPipes()
				a := p.tcp(t, "a:1", c.settings...)
				b := p.tcp(t, "b:1", c.settings...)
				start(t, a, "n", &host{})
				start(t, b, "n", &host{})

				sendEmptyFrame := func() (bytes int) {
					before := len(wire.carried())
					a.Send("b:1", transport.Control, nil)
					synctest.Wait()
					return len(wire.carried()) - before
				}
				sendEmptyFrame() // with the handshake
				require.Equal(t, 9+22*c.sessions, sendEmptyFrame())
			})
		})
	}
}

// A relay that passes the first two messages on, and then ends TLS itself, has two sessions. The proof fits only one.
//
// Property: J16
func TestARelayCannotEndTheSessionOfASecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := tappedPipes()
		a := p.tcp(t, "a:1", withSecret)
		behind := p.tcp(t, "behind:1", withSecret)
		start(t, a, "a", &host{})
		start(t, behind, "behind", &host{})

		cert := newAuthority(t).issue(t, "relay")
		listenWith(t, func(from net.Conn) {
			to := p.dialRaw(t, "relay", "behind:1")
			_, _ = io.CopyN(to, from, 46) // the knock
			_, _ = io.CopyN(from, to, 46) // the challenge

			in := tls.Server(from, &tls.Config{Certificates: []tls.Certificate{cert}})
			out := tls.Client(to, &tls.Config{InsecureSkipVerify: true})
			_, _ = io.CopyN(out, in, 46) // the proof
			_, _ = io.Copy(in, out)
		})(t, p)

		_, err := a.Call(t.Context(), "b:1", "m", []byte(confidential)) // the relay's address
		var refused *transport.HandshakeError
		require.ErrorAs(t, err, &refused)
		require.Equal(t, transport.RefusedSilently, refused.Reason)
		require.Zero(t, behind.Stats().Accepted)
	})
}

// A side that offers only version 1, as release 0.13.0 does, is refused before it gets a proof or an identity.
//
// Property: J16
func TestAPeerThatCannotEncryptIsRefused(t *testing.T) {
	const knock, challenge, refuse = 4, 5, 3
	const advice = "cannot encrypt"

	t.Run("it dials", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			core, logs := observer.New(zap.WarnLevel)
			p, _ := tappedPipes()
			node := p.tcp(t, "a:1", withSecret, func(c *transport.TCPConfig) { c.Logger = zap.New(core) })
			start(t, node, "a", &host{})

			older := p.dialRaw(t, "older", "a:1")
			_, err := older.Write(transport.HandshakeMessage(knock, make([]byte, 32)))
			require.NoError(t, err)

			heard := answer(older)
			require.Len(t, heard, 15)
			require.EqualValues(t, refuse, heard[6])
			require.EqualValues(t, transport.RefusedVersion, heard[14])

			synctest.Wait()
			require.EqualValues(t, 1, node.Stats().Refused)
			require.Contains(t, logs.All()[0].ContextMap()["error"], advice)
		})
	})

	t.Run("it is dialed", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			p, _ := tappedPipes()
			node := p.tcp(t, "a:1", withSecret)
			start(t, node, "a", &host{})

			afterKnock := make(chan []byte, 1)
			listenWith(t, func(from net.Conn) {
				_, _ = io.CopyN(io.Discard, from, 46)
				_, _ = from.Write(transport.HandshakeMessage(challenge, make([]byte, 32)))
				afterKnock <- answer(from)
			})(t, p)

			_, err := node.Call(t.Context(), "b:1", "m", []byte(confidential))
			var refused *transport.HandshakeError
			require.ErrorAs(t, err, &refused)
			require.Equal(t, transport.RefusedVersion, refused.Reason)
			require.ErrorContains(t, err, advice)
			require.Empty(t, <-afterKnock)
		})
	})
}

// Release 0.14.0 offers only version 1 without a secret, and under TLS.
func TestVersion1StaysWhereNoSecretMustEncrypt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := tappedPipes()
		plain := p.tcp(t, "plain:1")
		start(t, plain, "plain", &host{})

		caller := p.dialRaw(t, "caller", "plain:1")
		_, err := caller.Write(transport.Hello(transport.Peer{Identity: identity("caller")}))
		require.NoError(t, err)
		synctest.Wait()
		require.EqualValues(t, 1, plain.Stats().Accepted)
		require.NoError(t, caller.Close())

		ca := newAuthority(t)
		secured := p.tcp(t, "secured:1", withSecret, ca.load(t, "secured"))
		start(t, secured, "secured", &host{})

		session := tls.Client(p.dialRaw(t, "caller", "secured:1"), &tls.Config{
			Certificates:       []tls.Certificate{ca.issue(t, "caller")},
			InsecureSkipVerify: true,
			NextProtos:         []string{"stele/1"},
		})
		defer session.Close()
		_, err = session.Write(transport.HandshakeMessage(4, make([]byte, 32))) // a knock
		require.NoError(t, err)

		response := make([]byte, 14)
		_, err = io.ReadFull(session, response)
		require.NoError(t, err)
		require.Equal(t, []byte{1, 1, 5}, response[4:7], "a challenge of version 1")
	})
}
