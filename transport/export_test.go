package transport

// Hello returns the first message of a dialer without a secret.
func Hello(p Peer) []byte { return appendGreeting(nil, greetHello, laneCalls, appendPeer(nil, p)) }

// HandshakeMessage returns a handshake message of any kind.
func Greeting(kind byte, body []byte) []byte {
	return appendGreeting(nil, greetingKind(kind), laneCalls, body)
}
