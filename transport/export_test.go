package transport

// Hello returns the first message of a dialer without a secret.
func Hello(p Peer) []byte {
	return appendHandshake(nil, baseVersion, msgHello, laneCalls, appendPeer(nil, p))
}

// HandshakeMessage returns a handshake message of any kind, from a side that offers only version 1.
func HandshakeMessage(kind byte, body []byte) []byte {
	return appendHandshake(nil, baseVersion, handshakeKind(kind), laneCalls, body)
}
