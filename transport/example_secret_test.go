package transport_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	mathrand "math/rand/v2"

	"github.com/stelelog/stele/transport"
)

// welcomer is a transport.Handler that only serves calls.
type welcomer struct{}

func (welcomer) HandleCall(_ context.Context, from transport.Peer, _ string, _ []byte) ([]byte, error) {
	return []byte("welcome, " + from.Name), nil
}

func (welcomer) HandleFrame(transport.Peer, transport.Class, []byte) {}

func (welcomer) HandleStream(context.Context, transport.Peer, string, transport.Stream) error {
	return errors.ErrUnsupported
}

// With a secret, only the nodes that know it can connect. A secret does not encrypt the traffic;
// set TCPConfig.TLS for that.
func Example_secret() {
	check := func(err error) {
		if err != nil {
			log.Panic(err)
		}
	}
	node := func(name string, id uint64, secret string) *transport.TCP {
		t, err := transport.NewTCP(transport.TCPConfig{Listen: "127.0.0.1:0", Secret: []byte(secret)})
		check(err)
		check(t.Start(transport.Identity{Cluster: "hello", Name: name, Node: id, Process: mathrand.Uint64()}, welcomer{}))
		return t
	}

	secret := rand.Text() // generate it once, and give it to every node
	server := node("a", 1, secret)
	defer server.Close()

	member := node("b", 2, secret)
	defer member.Close()
	response, err := member.Call(context.Background(), server.Addr(), "greet", nil)
	check(err)
	fmt.Printf("%s\n", response)

	outsider := node("c", 3, rand.Text())
	defer outsider.Close()
	_, err = outsider.Call(context.Background(), server.Addr(), "greet", nil)

	// The server gives no reason to a peer that has not proved the secret. It logs the reason instead.
	var refused *transport.HandshakeError
	fmt.Println("refused:", errors.As(err, &refused) && refused.Reason == transport.RefusedSilently)
	fmt.Println("not executed:", errors.Is(err, transport.ErrUnreachable))
	// Output:
	// welcome, b
	// refused: true
	// not executed: true
}
