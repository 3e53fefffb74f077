package transport_test

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/transport"
	"github.com/stelelog/stele/transport/transporttest"
)

// metered is a custom Transport. It counts the bytes of its requests, and leaves the rest to
// another transport. The folder examples/httptransport has one that implements every method itself.
type metered struct {
	transport.Transport
	requestBytes atomic.Int64
}

func (m *metered) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	m.requestBytes.Add(int64(len(req)))
	return m.Transport.Call(ctx, to, method, req)
}

// checkMetered runs the conformance suite, which names each rule that the transport breaks. The
// suite needs a test, so call it from a file whose name ends in _test.go:
//
//	func TestConformance(t *testing.T) { checkMetered(t) }
func checkMetered(t *testing.T) {
	transporttest.Run(t, transporttest.Suite{
		In: synctest.Test, // virtual time; leave it out for a real network
		Make: func(*testing.T) transporttest.Network {
			network := transport.NewNetwork(1, nil)
			at := func(addr string) transport.Transport { return &metered{Transport: network.Transport(addr)} }

			var nodes atomic.Int64
			return transporttest.Network{
				New:      func() transport.Transport { return at(fmt.Sprint("node-", nodes.Add(1))) },
				Again:    at,
				Nobody:   "unused-address",
				MaxFrame: transport.DefaultMaxFrame,
			}
		},
	})
}

// echoer is a transport.Handler that responds to a call with its request.
type echoer struct{}

func (echoer) HandleCall(_ context.Context, _ transport.Peer, _ string, req []byte) ([]byte, error) {
	return req, nil
}

func (echoer) HandleFrame(transport.Peer, transport.Class, []byte) {}

func (echoer) HandleStream(context.Context, transport.Peer, string, transport.Stream) error {
	return nil
}

// This example defines a custom transport and makes a call through it. The function checkMetered
// runs the conformance suite on that transport.
func Example_conformance() {
	check := func(err error) {
		if err != nil {
			log.Panic(err)
		}
	}
	node := &metered{Transport: transport.NewNetwork(1, nil).Transport("a")}
	check(node.Start(transport.Identity{Cluster: "hello", Name: "a", Node: 1, Process: rand.Uint64()}, echoer{}))
	defer node.Close()

	response, err := node.Call(context.Background(), node.Addr(), "echo", []byte("hello"))
	check(err)
	fmt.Printf("%s, after %d bytes of requests\n", response, node.requestBytes.Load())
	// Output:
	// hello, after 5 bytes of requests
}
