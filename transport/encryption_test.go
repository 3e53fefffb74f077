package transport_test

import (
	"bytes"
	"crypto/tls"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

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
		require.Empty(t, a.UnencryptedPeers())
		require.Empty(t, b.UnencryptedPeers())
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
				require.Empty(t, a.UnencryptedPeers())
				require.Empty(t, b.UnencryptedPeers())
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

// If a proxy lowers both offers, each side takes the other for an older release. The proof covers the real offers.
//
// Property: J16
func TestAChangedOfferDoesNotTurnEncryptionOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, wire := tappedPipes()
		a := p.tcp(t, "a:1", withSecret)
		b := p.tcp(t, "b:1", withSecret)
		start(t, a, "alice-the-node", &host{})
		start(t, b, "bob-the-node", &host{})
		startProxy(t, p, "b:1", func(g []byte) []byte { return transport.HandshakeMessage(g[6], g[14:]) }) // offers version 1

		_, err := a.Call(t.Context(), "middle:1", "m", []byte(confidential))
		var refused *transport.HandshakeError
		require.ErrorAs(t, err, &refused)
		require.Equal(t, transport.RefusedSilently, refused.Reason)
		require.Zero(t, b.Stats().Accepted)
		require.NotContains(t, string(wire.carried()), "-the-node")
	})
}

func TestEncryptionFollowsARollingUpgradeAndItsRollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, wire := tappedPipes()
		nodes := map[string]*transport.TCP{}
		upgraded := map[string]bool{}
		restart := func(name string, upgrade bool) {
			if running := nodes[name]; running != nil {
				require.NoError(t, running.Close())
			}
			nodes[name] = p.tcp(t, name+":1", withSecret)
			if !upgrade {
				transport.OfferOnlyVersion1(nodes[name])
			}
			upgraded[name] = upgrade
			start(t, nodes[name], name, &host{})
			pass(2 * time.Second) // for the peers' backoff
		}
		names := []string{"a", "b", "c"}
		for _, name := range names {
			restart(name, false)
		}

		for step, upgrade := range []bool{true, true, true, false, false, false} {
			restart(names[step%3], upgrade)

			for _, from := range names {
				var older []string
				for _, to := range names {
					if to == from {
						continue
					}
					text := confidential + from + to + string(rune('0'+step))
					exchange(t, nodes[from], nodes[to], text)

					encrypted := !bytes.Contains(wire.carried(), []byte(text))
					require.Equal(t, upgraded[from] && upgraded[to], encrypted, "step %d, from %s to %s", step, from, to)
					if !encrypted {
						older = append(older, to)
					}
				}
				require.Equal(t, older, nodes[from].UnencryptedPeers(), "step %d, on %s", step, from)
			}
		}
	})
}
