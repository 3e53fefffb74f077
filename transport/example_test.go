package transport_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"

	"github.com/stelelog/stele/transport"
)

// greeter is a transport.Handler.
type greeter struct{ frames chan string }

func (g greeter) HandleFrame(from transport.Peer, class transport.Class, frame []byte) {
	g.frames <- fmt.Sprintf("%v frame of %s: %s", class, from.Name, frame)
}

func (g greeter) HandleCall(_ context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
	return fmt.Appendf(nil, "%s %s, dear %s", method, req, from.Name), nil
}

func (g greeter) HandleStream(_ context.Context, _ transport.Peer, _ string, s transport.Stream) error {
	_, err := io.Copy(s, s) // echo until the peer calls CloseWrite
	return err
}

// Two nodes communicate over TCP. A frame may be lost. A call returns a response, or an error
// that says whether it may have been executed.
func Example() {
	check := func(err error) {
		if err != nil {
			log.Panic(err)
		}
	}
	node := func(name string, id uint64, h transport.Handler) *transport.TCP {
		t, err := transport.NewTCP(transport.TCPConfig{Listen: "127.0.0.1:0"})
		check(err)

		// Node and Process let a peer tell two processes with one identity apart.
		check(t.Start(transport.Identity{Cluster: "hello", Name: name, Node: id, Process: rand.Uint64()}, h))
		return t
	}
	b := greeter{make(chan string, 1)}
	alice, bob := node("alice", 1, greeter{}), node("bob", 2, b)
	defer alice.Close()
	defer bob.Close()

	alice.Send(bob.Addr(), transport.Control, []byte("are you there?")) // never blocks
	fmt.Println(<-b.frames)

	answer, err := alice.Call(context.Background(), bob.Addr(), "hello", []byte("world"))
	check(err)
	fmt.Printf("%s\n", answer)

	// A second process with the same identity, as from a copied data directory, is refused.
	clone := node("alice", 1, greeter{})
	defer clone.Close()
	_, err = clone.Call(context.Background(), bob.Addr(), "hello", []byte("again"))
	var refused *transport.HandshakeError
	fmt.Println("clone refused:", errors.As(err, &refused) && refused.Reason == transport.RefusedClone)
	// Output:
	// control frame of alice: are you there?
	// hello world, dear alice
	// clone refused: true
}
