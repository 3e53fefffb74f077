package transport

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"errors"
)

// The join secret handshake proves that both sides know the secret without sending it. The
// dialer proves it first, and neither side sends its identity before the other's proof:
//
//	dialer                                     acceptor
//	   | -- knock         32 random bytes -------> |
//	   | <- challenge     32 random bytes -------- |
//	   | -- proof         MAC -------------------> |   on mismatch: rejected silently
//	   | <- counterproof  MAC -------------------- |
//	   | -- hello         identity, MAC ---------> |   then checked as without a secret
//	   | <- welcome       identity, MAC ---------- |
//
// Each MAC is HMAC-SHA256 with a key derived from the secret and the cluster name, so a node of
// another cluster fails even with the same secret. Its input is
//
//	label | binding, 32 B | all earlier handshake messages | identity
//
// The random bytes prevent replay on another connection, and the label prevents reflection. A
// MAC also cannot be reused for another identity, lane or protocol version: it covers all
// earlier messages, and each side's later messages must repeat the lane and versions of its
// first.
//
// The binding ties the MAC to the TLS session if the transport created one (RFC 9266).
// Otherwise it is zero, even if the application's Dialer and Listener use TLS. A man in the
// middle can then relay the handshake and alter the traffic after it.

const (
	// MinSecret and MaxSecret bound the length of a join secret, in bytes.
	MinSecret = 16
	MaxSecret = 1024

	nonceSize = 32
	sealSize  = sha256.Size
)

// MAC labels. They are part of the protocol. The final zero byte keeps any label from being a
// prefix of another.
const (
	labelKey          = "stele join secret 1\x00"
	labelProof        = "dialler's proof\x00"
	labelCounterproof = "acceptor's proof\x00"
	labelHello        = "dialler's identity\x00"
	labelWelcome      = "acceptor's identity\x00"
	labelBinding      = "EXPORTER-Channel-Binding" // RFC 9266
)

// authenticator computes and verifies the MACs of one connection. It is nil if there is no
// secret.
type seals struct {
	key     []byte
	binding [32]byte
	said    []byte    // all handshake messages so far, from both sides, in order
	before  int       // length of transcript before the last received message
	heard   *greeting // header of the first received message
}

func newSeals(secret []byte, cluster string) *seals {
	key := hmac.New(sha256.New, secret)
	key.Write([]byte(labelKey + cluster))
	return &seals{key: key.Sum(nil)}
}

// note adds a received message to the transcript. It reports whether the message has the same
// lane and versions as the first one received.
func (s *seals) note(g greeting, body []byte) bool {
	if s.heard == nil {
		s.heard = &g
	}
	s.before = len(s.said)
	s.said = append(append(s.said, g.raw[:]...), body...)
	return g.newest == s.heard.newest && g.oldest == s.heard.oldest && g.lane == s.heard.lane
}

// bind ties the MACs to a TLS connection whose handshake is complete.
func (s *seals) bind(tc *tls.Conn) error {
	state := tc.ConnectionState()
	b, err := state.ExportKeyingMaterial(labelBinding, nil, len(s.binding))
	copy(s.binding[:], b)
	return err
}

func (s *seals) seal(label string, said, identity []byte) []byte {
	mac := hmac.New(sha256.New, s.key)
	mac.Write([]byte(label))
	mac.Write(s.binding[:])
	mac.Write(said)
	mac.Write(identity)
	return mac.Sum(nil)
}

// verify reports, in constant time, whether mac is valid for the last received message.
func (s *seals) opens(label string, identity, seal []byte) bool {
	return hmac.Equal(seal, s.seal(label, s.said[:s.before], identity))
}

// sign returns identity followed by its MAC.
func (s *seals) sealed(label string, identity []byte) []byte {
	if s == nil {
		return identity
	}
	return append(identity[:len(identity):len(identity)], s.seal(label, s.said, identity)...)
}

// open verifies the MAC at the end of body and returns the identity before it.
func (s *seals) unsealed(label string, body []byte) ([]byte, error) {
	if s == nil {
		return body, nil
	}
	n := len(body) - sealSize
	if n < 0 || !s.opens(label, body[:n], body[n:]) {
		return nil, errSeal
	}
	return body[:n], nil
}

var errSeal = errors.New("peer failed to prove this cluster's join secret")

func newNonce() []byte {
	b := make([]byte, nonceSize)
	_, _ = rand.Read(b) // never returns an error
	return b
}

// knock runs the dialer's side of the secret handshake.
func (c *conn) knock() error {
	s := c.seals
	if err := c.say(greetKnock, newNonce()); err != nil {
		return err
	}
	if _, err := c.hearSized(greetChallenge, nonceSize); err != nil {
		return err
	}
	if err := c.say(greetProof, s.seal(labelProof, s.said, nil)); err != nil {
		return err
	}
	proof, err := c.hearSized(greetCounterproof, sealSize)
	if err == nil && !s.opens(labelCounterproof, nil, proof) {
		err = &HandshakeError{Reason: RefusedSecret, Err: errSeal}
	}
	return err
}

// challenge runs the acceptor's side of the secret handshake, after the knock was received.
func (c *conn) challenge() error {
	s := c.seals
	if err := c.say(greetChallenge, newNonce()); err != nil {
		return err
	}
	proof, err := c.hearSized(greetProof, sealSize)
	switch {
	case err != nil:
		return err
	case !s.opens(labelProof, nil, proof):
		return &HandshakeError{Reason: RefusedSecret, Err: errSeal}
	}
	return c.say(greetCounterproof, s.seal(labelCounterproof, s.said, nil))
}
