// Package transporttest is a conformance suite for transport.Transport. Only authors of a
// custom Transport need it:
//
//	func TestConformance(t *testing.T) {
//		transporttest.Run(t, transporttest.Suite{Make: func(t *testing.T) transporttest.Network {
//			return transporttest.Network{New: ..., Again: ..., Nobody: ..., MaxFrame: ...}
//		}})
//	}
//
// It checks the rules in the comments of transport.Transport, Handler and Stream.
//
// The network under test must not inject faults. Each subtest gets a new Network and closes
// every transport that it creates. The suite waits for events, for at most 30 s each, rather
// than for time to pass. It can therefore run over a real network or, with Suite.In, in a
// testing/synctest bubble.
//
// A node must refuse another process that has its own node ID. The suite does not require that a
// third node notices being connected to both, which only transport.TCP does.
package transporttest

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
)

// Network creates transports that can reach each other.
type Network struct {
	// New returns an unstarted transport with a unique address.
	New func() transport.Transport
	// Again returns an unstarted transport at the address of a closed one, to simulate a
	// restart.
	Again func(addr string) transport.Transport
	// Nobody is a well-formed address with no listener.
	Nobody string
	// MaxFrame is the size limit of frames, requests and responses, in bytes.
	MaxFrame int
	// Break, if set, breaks all open connections, while their transports keep running. Set it if
	// SetIdentity does not close the connections that carry calls: the suite then has no other way
	// to interrupt a call to a live peer, and see whether it is repeated.
	Break func()
}

// Suite describes the implementation under test.
type Suite struct {
	// Make returns a Network for one subtest.
	Make func(t *testing.T) Network
	// In, if set, wraps the body of each subtest, for example in synctest.Test. Make is called
	// inside it.
	In func(t *testing.T, body func(t *testing.T))
}

// Run runs every subtest. A failure names the rule, and the methods that did not return. Once
// failures have taken three minutes, Run skips the rest, so that it ends before go test times out.
func Run(t *testing.T, s Suite) {
	var wasted atomic.Int64 // nanoseconds
	for _, sub := range subtests() {
		t.Run(sub.name, func(t *testing.T) {
			if time.Duration(wasted.Load()) >= realTimeout {
				t.Skip("correct the earlier failures first")
			}

			begun := time.Now()
			failure := s.verify(t, sub, realTimeout)
			if failure == "" {
				return
			}
			took := time.Since(begun)
			wasted.Add(int64(took))

			sentence := fmt.Sprintf("the transport fails the check %q: %s", sub.name, failure)
			t.Error(sentence)
			if took >= hangTimeout && !testing.Verbose() {
				// The test's log is printed only after the caller's cleanups, which may hang too.
				fmt.Fprintln(os.Stderr, sentence)
			}
		})
	}
}

type subtest struct {
	name string
	run  func(t *check, n Network)
}

func subtests() []subtest {
	return []subtest{
		{"frames arrive in order, per class", framesInOrder},
		{"frames of every size up to the limit", frameSizes},
		{"an oversized frame is dropped without affecting others", frameTooLarge},
		{"receivers own their frames", framesAreCopies},
		{"a frame handler's panic is recovered", framePanics},
		{"bulk does not delay control, append or calls", bulkDelaysNothing},
		{"frames are handled one at a time", framesOneAtATime},
		{"Send does not block", sendReturnsAtOnce},
		{"a queue is bounded", queueIsBounded},
		{"a full control queue delays nothing else", fullQueueDelaysNothing(transport.Control)},
		{"a full append queue delays nothing else", fullQueueDelaysNothing(transport.Append)},
		{"a full bulk queue delays nothing else", fullQueueDelaysNothing(transport.Bulk)},

		{"a call is answered", callAnswered},
		{"a node can call itself", callSelf},
		{"a request over the limit is not sent", callTooLarge},
		{"an answer over the limit is an error", responseTooLarge},
		{"a call's deadline is propagated", callDeadline},
		{"deadlines are preserved or defaulted", callDeadlines},
		{"a cancelled call ends at both sides", callCancelled},
		{"a call with a done context is not sent", callEnded},
		{"errors of handlers keep code and text", callErrors},
		{"a handler's panic fails only its call", callPanics},
		{"slow calls do not block others", callsOverlap},
		{"an unreachable peer", unreachable},
		{"a peer restarts", peerRestarts},
		{"closing the server interrupts calls", closeServer},
		{"an interrupted call is not retried", callOnce},
		{"a failed call is not retried", failedCallOnce},
		{"a call is not retried on a new connection", brokenCallOnce},
		{"a call ends without its handler", callLeavesHandler},
		{"receivers own requests and responses", callsAreCopies},
		{"closing the caller interrupts calls", closeCaller},

		{"bytes flow both ways in a stream", streamEcho},
		{"either side may end its half first", streamHalves},
		{"a stream applies backpressure", streamBackPressure},
		{"errors end a stream after its bytes", streamErrors},
		{"a handler may close its stream", streamHandlerCloses},
		{"a handler that returned ends writes", streamHandlerLeaves},
		{"a broken stream does not return EOF", streamBroken},
		{"closing the opener breaks its streams", streamOpenerCloses},
		{"a context ends a stream at both sides", streamContext},
		{"closing a stream reaches the handler", streamClosed},
		{"closing a stream unblocks its reader and writer", streamCloseFrees},
		{"a handler's Close unblocks its writer", handlerCloseFrees},
		{"no data follows CloseWrite", streamEndsWhileWritten},
		{"a stream's handler learns the peer and method", streamIntroduced},
		{"a deadline ends a stream at both sides", streamDeadline},
		{"Write does not retain its argument", streamCopies},

		{"another cluster is refused and learns nothing", otherCluster},
		{"cluster ids must agree once both are known", clusterIDs},
		{"an identity can be learned later", identityLater},
		{"an early or invalid identity is ignored", identityIgnored},
		{"a new identity breaks the streams of rejected peers", identityBreaksStreams},
		{"another process of the same node is refused", cloneRefused},

		{"counters never decrease", countersGrow},
		{"starting", starting},
		{"use after close", useAfterClose},
		{"concurrent use", manyUsers},
		{"close waits for handlers", closeWaits},
		{"close while busy", closeWhileBusy},
		{"two transports share nothing", shareNothing},
	}
}

// node is a transport with a handler that records received frames.
type node struct {
	transport.Transport
	t      *check
	frames chan frame
	// call and stream, if set before Start, replace the default echo handlers.
	call   func(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error)
	stream func(ctx context.Context, from transport.Peer, method string, s transport.Stream) error
	// frame, if set, replaces the recording.
	frame func(from transport.Peer, class transport.Class, frame []byte)
}

type frame struct {
	from  transport.Peer
	class transport.Class
	data  []byte
}

func (n *node) HandleFrame(from transport.Peer, class transport.Class, data []byte) {
	if n.frame != nil {
		n.frame(from, class, data)
		return
	}
	put(n.t, n.frames, frame{from, class, data})
}

func (n *node) HandleCall(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
	if n.call != nil {
		return n.call(ctx, from, method, req)
	}
	return append([]byte(method+":"), req...), nil
}

func (n *node) HandleStream(ctx context.Context, from transport.Peer, method string, s transport.Stream) error {
	s = watchedStream{s, n.t}
	if n.stream != nil {
		return n.stream(ctx, from, method, s)
	}
	return echo(s)
}

func identity(name string) transport.Identity {
	return transport.Identity{Cluster: "conformance", Name: name, Process: 1}
}

// begin starts a transport as a node and closes it when the test ends.
func begin(t *check, tr transport.Transport, id transport.Identity, configure ...func(*node)) *node {
	n := &node{Transport: tr, t: t, frames: make(chan frame, 1<<14)}
	for _, c := range configure {
		c(n)
	}
	t.Cleanup(func() { _ = n.Close() })
	require.NoError(t, n.Start(id, n))
	return n
}

// two starts nodes a and b. configure applies to b.
func two(t *check, net Network, configure ...func(*node)) (a, b *node) {
	return begin(t, net.New(), identity("a")), begin(t, net.New(), identity("b"), configure...)
}

// handlerPanic explains itself, because it ends the process if the transport does not recover it.
const handlerPanic = "transporttest: the transport must recover the panics of its Handler"

// within returns a context that bounds a test's wait.
func within(t *check) context.Context { return expiring(t, waitTimeout) }

// lasting returns a context for an operation that something other than its deadline must end.
func lasting(t *check) context.Context { return expiring(t, time.Hour) }

func expiring(t *check, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.ctx, d)
	t.Cleanup(cancel)
	return ctx
}

// next waits for a value.
func next[T any](t *check, c <-chan T) T {
	select {
	case v := <-c:
		return v
	case <-within(t).Done():
		require.FailNow(t, "an expected frame, request or result did not arrive"+t.blocked())
		panic("unreachable")
	}
}

// eventually polls try until it returns true.
func eventually(t *check, what string, try func() bool) {
	ctx := within(t)
	ticker := time.NewTicker(2 * time.Millisecond)
	defer ticker.Stop()
	for !try() {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			require.FailNow(t, "timed out waiting until "+what)
		}
	}
}

// together runs n concurrent calls of f and waits for them.
func together(n int, f func(i int)) {
	done := make(chan struct{})
	for i := range n {
		go func() {
			defer func() { done <- struct{}{} }()
			f(i)
		}()
	}
	for range n {
		<-done
	}
}

// pattern returns n pseudorandom bytes determined by seed.
func pattern(seed, n int) []byte {
	b := make([]byte, n)
	x := uint32(seed)*2654435761 + 1
	for i := range b {
		x = x*1664525 + 1013904223
		b[i] = byte(x >> 24)
	}
	return b
}

// coded is a handler error with a code.
type coded struct{ code, text string }

func (e *coded) Error() string     { return e.text }
func (e *coded) ErrorCode() string { return e.code }

func name(i int) string { return fmt.Sprintf("node-%d", i) }
