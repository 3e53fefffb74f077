package transport

import (
	"context"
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
//	   | <======== TLS handshake, in version 2 ==> |   encrypts all that follows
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
// An acceptor with several secrets tries each on the proof. A dialer with several tries one per
// connection.
//
// The binding ties the MAC to the transport's TLS session (RFC 9266); see secret_tls.go.

const (
	// MinSecret and MaxSecret bound the length of a join secret, in bytes.
	MinSecret = 16
	MaxSecret = 1024

	nonceSize = 32
	macSize   = sha256.Size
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
type authenticator struct {
	key        []byte
	binding    [32]byte
	transcript []byte           // all handshake messages so far, from both sides, in order
	before     int              // length of transcript before the last received message
	first      *handshakeHeader // header of the first received message
}

func newAuthenticator(secret []byte, cluster string) *authenticator {
	return &authenticator{key: deriveKey(secret, cluster)}
}

func deriveKey(secret []byte, cluster string) []byte {
	key := hmac.New(sha256.New, secret)
	key.Write([]byte(labelKey + cluster))
	return key.Sum(nil)
}

// note adds a received message to the transcript. It reports whether the message has the same
// lane and versions as the first one received.
func (s *authenticator) note(g handshakeHeader, body []byte) bool {
	if s.first == nil {
		s.first = &g
	}
	s.before = len(s.transcript)
	s.transcript = append(append(s.transcript, g.raw[:]...), body...)
	return g.newest == s.first.newest && g.oldest == s.first.oldest && g.lane == s.first.lane
}

// bind ties the MACs to a TLS connection whose handshake is complete.
func (s *authenticator) bind(tc *tls.Conn) error {
	state := tc.ConnectionState()
	b, err := state.ExportKeyingMaterial(labelBinding, nil, len(s.binding))
	copy(s.binding[:], b)
	return err
}

func (s *authenticator) mac(label string, transcript, identity []byte) []byte {
	mac := hmac.New(sha256.New, s.key)
	mac.Write([]byte(label))
	mac.Write(s.binding[:])
	mac.Write(transcript)
	mac.Write(identity)
	return mac.Sum(nil)
}

// verify reports, in constant time, whether mac is valid for the last received message.
func (s *authenticator) verify(label string, identity, mac []byte) bool {
	return hmac.Equal(mac, s.mac(label, s.transcript[:s.before], identity))
}

// sign returns identity followed by its MAC.
func (s *authenticator) sign(label string, identity []byte) []byte {
	if s == nil {
		return identity
	}
	return append(identity[:len(identity):len(identity)], s.mac(label, s.transcript, identity)...)
}

// open verifies the MAC at the end of body and returns the identity before it.
func (s *authenticator) open(label string, body []byte) ([]byte, error) {
	if s == nil {
		return body, nil
	}
	n := len(body) - macSize
	if n < 0 || !s.verify(label, body[:n], body[n:]) {
		return nil, errBadMAC
	}
	return body[:n], nil
}

var errBadMAC = errors.New("peer failed to prove this cluster's join secret")

func newNonce() []byte {
	b := make([]byte, nonceSize)
	_, _ = rand.Read(b) // never returns an error
	return b
}

// knock runs the dialer's side of the join secret handshake.
func (c *conn) knock(ctx context.Context) error {
	s := c.auth
	if err := c.sendHandshake(msgKnock, newNonce()); err != nil {
		return err
	}
	if _, err := c.recvHandshakeSized(msgChallenge, nonceSize); err != nil {
		return err
	}
	if err := c.checkEncrypts(); err != nil {
		return err
	}
	if err := c.encrypt(ctx); err != nil {
		return err
	}

	if err := c.sendHandshake(msgProof, s.mac(labelProof, s.transcript, nil)); err != nil {
		return err
	}
	proof, err := c.recvHandshakeSized(msgCounterproof, macSize)
	if err == nil && !s.verify(labelCounterproof, nil, proof) {
		err = &HandshakeError{Reason: RefusedSecret, Err: errBadMAC}
	}
	return err
}

// challenge runs the acceptor's side of the join secret handshake, after the dialer's first
// message was received. It goes on with whichever of secrets the dialer has proved.
func (c *conn) challenge(secrets []secret) error {
	s := c.auth
	if err := c.sendHandshake(msgChallenge, newNonce()); err != nil {
		return err
	}
	if err := c.encrypt(c.t.ctx); err != nil {
		return err
	}

	proof, err := c.recvHandshakeSized(msgProof, macSize)
	if err != nil {
		return err
	}

	for _, candidate := range secrets {
		s.key = deriveKey(candidate.value, c.t.self.Load().Cluster)
		if s.verify(labelProof, nil, proof) {
			c.proof.secret = candidate
			return c.sendHandshake(msgCounterproof, s.mac(labelCounterproof, s.transcript, nil))
		}
	}
	return &HandshakeError{Reason: RefusedSecret, Err: errBadMAC}
}
