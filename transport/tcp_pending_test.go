package transport

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// from is a connection from an address.
type from struct {
	net.Conn
	addr   string
	closed bool
}

func (c *from) Network() string      { return "tcp" }
func (c *from) String() string       { return c.addr }
func (c *from) RemoteAddr() net.Addr { return c }
func (c *from) Close() error         { c.closed = true; return nil }

// The host with the most connections loses the one of middle age. A host with many
// connections never evicts one with few.
func TestPendingConnsEvictFairly(t *testing.T) {
	s := newPendingConns(8)
	honest := []*from{{addr: "10.0.0.1:1"}, {addr: "10.0.0.2:1"}, {addr: "10.0.0.2:2"}}
	for _, c := range honest {
		s.admit(c)
	}
	var crowd []*from
	for i := range 40 {
		c := &from{addr: fmt.Sprintf("[2001:db8::%x]:%d", i, i+1)} // many addresses in one network
		crowd = append(crowd, c)
		s.admit(c)
	}
	for _, c := range honest {
		require.False(t, c.closed, c.addr)
	}
	for i, c := range crowd {
		require.Equal(t, i >= 2 && i < 37, c.closed, "%d", i)
	}
	late := &from{addr: "10.0.0.3:1"}
	st := s.admit(late)
	require.True(t, crowd[37].closed)
	require.NoError(t, s.leave(st))
	require.Len(t, s.byHost, 3)
}

// Evicted connections whose goroutines are still running are bounded too.
func TestEvictedConnsAreBounded(t *testing.T) {
	s := newPendingConns(2)
	var admitted []*pendingConn
	for range endingFactor * 2 {
		admitted = append(admitted, s.admit(&from{addr: "10.0.0.1:1"}))
	}
	require.Nil(t, s.admit(&from{addr: "10.0.0.2:1"}))
	require.ErrorIs(t, s.leave(admitted[1]), errTooManyHandshakes)
	require.NotNil(t, s.admit(&from{addr: "10.0.0.2:1"}))
}

func TestHostOf(t *testing.T) {
	for addr, want := range map[string]string{
		"10.1.2.3:4": "10.1.2.3", "[::ffff:10.1.2.3]:4": "10.1.2.3", "[2001:db8:1:2:3:4:5:6]:7": "2001:db8:1:2::/64",
		"[fe80::1%eth0]:7": "fe80::/64", "a-host:5": "a-host", "a pipe": "a pipe",
	} {
		require.Equal(t, want, hostOf(&from{addr: addr}))
	}
	require.Equal(t, "unknown", hostOf(nil))
}

// Memory and log lines are bounded however many peers are rejected, and the overflow is logged.
//
// Property: J16
func TestRefusalLogIsBounded(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	l := newRefusalLog(zap.New(core))
	for i := range 10 * maxRefusalPeers {
		l.note(fmt.Sprint("peer ", i), "refused")
	}
	require.Len(t, l.logged, maxRefusalPeers)
	require.Equal(t, maxRefusalPeers+1, logs.Len())
	require.Equal(t, 1, logs.FilterMessageSnippet("too many refused peers").Len())
}

// scripted is a connection whose peer sends fixed bytes, and then hangs up.
type scripted struct {
	net.Conn
	says io.Reader
	sent []byte
}

func (s *scripted) Read(b []byte) (int, error) { return s.says.Read(b) }
func (s *scripted) RemoteAddr() net.Addr       { return &from{addr: "10.0.0.1:1"} }
func (s *scripted) Close() error               { return nil }

func (s *scripted) Write(b []byte) (int, error) {
	s.sent = append(s.sent, b...)
	return len(b), nil
}

// handshakeWith runs one side of a handshake with a secret against a script.
func handshakeWith(t *testing.T, says io.Reader, dials bool) (sent []byte, err error) {
	tr, err := NewTCP(TCPConfig{Secret: []byte("the secret of the golden file")})
	require.NoError(t, err)
	tr.self.Store(newSelf("a:1", Identity{Cluster: "orders", Name: "n1"}))

	wire := &scripted{says: says}
	if dials {
		_, err = tr.handshakeOutbound(t.Context(), wire, linkTo{addr: "a:1", lane: laneCalls}, tr.currentSecrets()[0])
	} else {
		_, err = tr.handshakeInbound(wire)
	}
	return wire.sent, err
}

// nonceMessageSize is the size of a knock or a challenge.
const nonceMessageSize = handshakeHeaderSize + nonceSize

// Arbitrary input never passes as a proof, in either role. The response has one of a few lengths that disclose
// nothing, or continues with TLS records alone if the peer has offered to encrypt.
//
// Property: J16, S11
func FuzzSecretHandshake(f *testing.F) {
	identity := appendPeer(nil, Peer{Identity: Identity{Cluster: "orders", Name: "x"}})
	for _, version := range []uint8{baseVersion, encryptingVersion} {
		all := secretHandshake(version, identity)
		for dialer := range 2 {
			var script []byte
			for i := dialer; i < len(all); i += 2 {
				script = append(script, all[i]...)
				f.Add(script, dialer == 1)
			}
		}
	}
	f.Add(samples()[0].b, false)

	clientHello := &scripted{says: bytes.NewReader(nil)}
	require.Error(f, tls.Client(clientHello, &tls.Config{InsecureSkipVerify: true}).Handshake())
	f.Add(append(secretHandshake(encryptingVersion, identity)[0], clientHello.sent...), false)

	f.Fuzz(func(t *testing.T, says []byte, dials bool) {
		// The first message arrives by itself, as from a peer that waits for the response.
		first := says[:min(len(says), nonceMessageSize)]
		sent, err := handshakeWith(t, io.MultiReader(bytes.NewReader(first), bytes.NewReader(says[len(first):])), dials)
		require.Error(t, err)

		g, _, err := readHandshake(bytes.NewReader(first))
		switch offersTLS := err == nil && g.newest >= encryptingVersion; {
		case offersTLS && len(sent) > nonceMessageSize:
			requireTLSRecords(t, sent[nonceMessageSize:])
		case dials:
			require.Len(t, sent, nonceMessageSize)
		default:
			require.Contains(t, []int{0, 15, 46}, len(sent))
		}
	})
}

// requireTLSRecords checks that b is a series of whole records, each with a type, a version and a length.
func requireTLSRecords(t *testing.T, b []byte) {
	for len(b) > 0 {
		require.GreaterOrEqual(t, len(b), 5)
		require.Contains(t, []byte{20, 21, 22, 23}, b[0])
		size := 5 + int(binary.BigEndian.Uint16(b[3:]))
		require.LessOrEqual(t, size, len(b))
		b = b[size:]
	}
}

func TestClearTextBehindAnOfferToEncryptIsRefused(t *testing.T) {
	all := secretHandshake(encryptingVersion, nil)
	for i, dials := range []bool{false, true} {
		_, err := handshakeWith(t, bytes.NewReader(slices.Concat(all[i], all[i+2])), dials)
		require.ErrorContains(t, err, "data before TLS")
	}
}
