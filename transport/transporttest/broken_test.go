package transporttest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/transport"
)

// broken is a correct transport and its handler, with methods that a defect can replace.
type broken struct {
	transport.Transport
	h transport.Handler

	start       func(transport.Identity) error
	setIdentity func(transport.Identity)
	send        func(string, transport.Class, []byte)
	call        func(context.Context, string, string, []byte) ([]byte, error)
	open        func(context.Context, string, string) (transport.Stream, error)
	stats       func() transport.Stats
	close       func() error
	onFrame     func(transport.Peer, transport.Class, []byte)
	onCall      func(context.Context, transport.Peer, string, []byte) ([]byte, error)
	onStream    func(context.Context, transport.Peer, string, transport.Stream) error
}

func newBroken(inner transport.Transport, apply func(*broken)) *broken {
	b := &broken{
		Transport:   inner,
		setIdentity: inner.SetIdentity,
		send:        inner.Send,
		call:        inner.Call,
		open:        inner.OpenStream,
		stats:       inner.Stats,
		close:       inner.Close,
	}
	b.start = func(id transport.Identity) error { return inner.Start(id, b) }
	b.onFrame = func(from transport.Peer, class transport.Class, data []byte) { b.h.HandleFrame(from, class, data) }
	b.onCall = func(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
		return b.h.HandleCall(ctx, from, method, req)
	}
	b.onStream = func(ctx context.Context, from transport.Peer, method string, s transport.Stream) error {
		return b.h.HandleStream(ctx, from, method, s)
	}

	apply(b)
	return b
}

func (b *broken) Start(id transport.Identity, h transport.Handler) error {
	b.h = h
	return b.start(id)
}

func (b *broken) SetIdentity(id transport.Identity)                  { b.setIdentity(id) }
func (b *broken) Send(to string, class transport.Class, data []byte) { b.send(to, class, data) }
func (b *broken) Stats() transport.Stats                             { return b.stats() }
func (b *broken) Close() error                                       { return b.close() }

func (b *broken) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	return b.call(ctx, to, method, req)
}

func (b *broken) OpenStream(ctx context.Context, to, method string) (transport.Stream, error) {
	return b.open(ctx, to, method)
}

func (b *broken) HandleFrame(from transport.Peer, class transport.Class, data []byte) {
	b.onFrame(from, class, data)
}

func (b *broken) HandleCall(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
	return b.onCall(ctx, from, method, req)
}

func (b *broken) HandleStream(ctx context.Context, from transport.Peer, method string, s transport.Stream) error {
	return b.onStream(ctx, from, method, s)
}

// brokenStream is a correct stream with methods that a defect can replace.
type brokenStream struct {
	inner      transport.Stream
	read       func([]byte) (int, error)
	write      func([]byte) (int, error)
	closeWrite func() error
	close      func() error
}

func (s *brokenStream) Read(p []byte) (int, error)  { return s.read(p) }
func (s *brokenStream) Write(p []byte) (int, error) { return s.write(p) }
func (s *brokenStream) CloseWrite() error           { return s.closeWrite() }
func (s *brokenStream) Close() error                { return s.close() }

// inStreams applies a defect to both ends of each stream.
func inStreams(apply func(*brokenStream)) func(*broken) {
	wrap := func(inner transport.Stream) transport.Stream {
		s := &brokenStream{inner, inner.Read, inner.Write, inner.CloseWrite, inner.Close}
		apply(s)
		return s
	}

	return func(b *broken) {
		b.open = func(ctx context.Context, to, method string) (transport.Stream, error) {
			s, err := b.Transport.OpenStream(ctx, to, method)
			if err != nil {
				return nil, err
			}
			return wrap(s), nil
		}
		b.onStream = func(ctx context.Context, from transport.Peer, method string, s transport.Stream) error {
			return b.h.HandleStream(ctx, from, method, wrap(s))
		}
	}
}

const testMaxFrame = 256 << 10

// unbuffered is a network of net.Pipe connections, which apply backpressure.
type unbuffered struct {
	listeners sync.Map // *pipeListener by address

	mu    sync.Mutex
	conns []net.Conn
}

type pipeListener struct {
	conns chan net.Conn
	open  context.Context
	close context.CancelFunc
}

func (l *pipeListener) Addr() net.Addr { return nil }
func (l *pipeListener) Close() error   { l.close(); return nil }

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

func (u *unbuffered) listen(addr string) net.Listener {
	l := &pipeListener{conns: make(chan net.Conn)}
	l.open, l.close = context.WithCancel(context.Background())
	u.listeners.Store(addr, l)
	return l
}

func (u *unbuffered) dial(_ context.Context, _, addr string) (net.Conn, error) {
	found, ok := u.listeners.Load(addr)
	if !ok {
		return nil, errors.New("no such address")
	}
	l := found.(*pipeListener)

	mine, theirs := net.Pipe()
	u.mu.Lock()
	u.conns = append(u.conns, mine)
	u.mu.Unlock()

	select {
	case l.conns <- theirs:
		return mine, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

func (u *unbuffered) breakAll() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, c := range u.conns {
		_ = c.Close()
	}
}

// suiteWith returns the suite for TCP over pipes, with a defect.
func suiteWith(apply func(*broken)) Suite {
	return Suite{In: synctest.Test, Make: func(t *testing.T) Network {
		var pipes unbuffered
		at := func(addr string) transport.Transport {
			tcp, err := transport.NewTCP(transport.TCPConfig{
				Advertise:   addr,
				Listener:    pipes.listen(addr),
				Dialer:      pipes.dial,
				MaxFrame:    testMaxFrame,
				PeerTimeout: time.Hour, // a timeout must not make up for a defect
			})
			require.NoError(t, err)
			t.Cleanup(func() { go tcp.Close() }) // in case the defect is in Close
			return newBroken(tcp, apply)
		}

		made := 0
		return Network{
			New: func() transport.Transport {
				made++
				return at(fmt.Sprint("host-", made))
			},
			Again:    at,
			Nobody:   "nobody",
			MaxFrame: testMaxFrame,
			Break:    pipes.breakAll,
		}
	}}
}

func subtestNamed(t *testing.T, name string) subtest {
	i := slices.IndexFunc(subtests(), func(s subtest) bool { return s.name == name })
	require.GreaterOrEqual(t, i, 0, "no check is named %q", name)
	return subtests()[i]
}

func TestPassesWithoutADefect(t *testing.T) {
	longtest.SkipSlow(t)
	Run(t, suiteWith(inStreams(func(*brokenStream) {})))
}

func TestEveryCheckHasADefect(t *testing.T) {
	for _, sub := range subtests() {
		covered := slices.ContainsFunc(defects, func(d defect) bool { return d.check == sub.name })
		require.True(t, covered, "add a defect that fails the check %q", sub.name)
	}
}

func TestEveryDefectIsReported(t *testing.T) {
	longtest.SkipSlow(t)
	for _, d := range defects {
		t.Run(d.check, func(t *testing.T) {
			require.Contains(t, suiteWith(d.apply).verify(t, subtestNamed(t, d.check), realTimeout), d.says)
		})
	}
}

func TestARetryIsFoundWithoutBreak(t *testing.T) {
	suite := suiteWith(retries(transport.ErrInterrupted))
	withBreak := suite.Make
	suite.Make = func(t *testing.T) Network {
		network := withBreak(t)
		network.Break = nil
		return network
	}
	require.Contains(t, suite.verify(t, subtest{run: brokenCallOnce}, realTimeout), "executions of one call")
}

// A goroutine that waits for a mutex stops virtual time.
func TestAHangThatStopsVirtualTimeIsReported(t *testing.T) {
	longtest.SkipSlow(t)
	var mu sync.RWMutex
	suite := suiteWith(func(b *broken) {
		b.send = func(string, transport.Class, []byte) { mu.RLock() }
	})
	ended := make(chan struct{})
	suite.In = func(t *testing.T, body func(*testing.T)) {
		defer close(ended)
		synctest.Test(t, body)
	}

	mu.Lock()
	failure := suite.verify(t, subtest{run: sendReturnsAtOnce}, time.Second)
	mu.Unlock()
	<-ended
	require.Contains(t, failure, "Send did not return")
}
