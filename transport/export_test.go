package transport

// Hello returns the first message of a dialer without a secret.
func Hello(p Peer) []byte { return appendHandshake(nil, msgHello, laneCalls, appendPeer(nil, p)) }

// HandshakeMessage returns a handshake message of any kind.
func HandshakeMessage(kind byte, body []byte) []byte {
	return appendHandshake(nil, handshakeKind(kind), laneCalls, body)
}
