package transport_test

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
)

var errBrokenPipe = errors.New("broken pipe")

// failingConn blocks its first write, the hello, on a gate, and fails write number at.
type failingConn struct {
	net.Conn
	gate       chan struct{}
	writes, at int
}

func (s *failingConn) Write(b []byte) (int, error) {
	s.writes++
	switch s.writes {
	case 1:
		<-s.gate
	case s.at:
		_ = s.Conn.Close()
		return 0, errBrokenPipe
	}
	return s.Conn.Write(b)
}

// When a write fails in the middle of a batch, all its calls fail immediately. Those that fail
// with ErrUnreachable were not executed.
func TestTCPBrokenBatchSettlesItsCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 100
		p, gate := newPipes(), make(chan struct{})
		p.wrap = func(c net.Conn) net.Conn { return &failingConn{Conn: c, gate: gate, at: 3} }
		a, b := p.tcp(t, "a:1"), p.tcp(t, "b:1")
		var mu sync.Mutex
		executed := make(map[uint64]bool)
		start(t, a, "a", &host{})
		start(t, b, "b", &host{call: func(_ context.Context, _ transport.Peer, _ string, req []byte) ([]byte, error) {
			mu.Lock()
			defer mu.Unlock()
			executed[binary.BigEndian.Uint64(req)] = true
			return nil, nil
		}})
		began := time.Now()
		errs := make([]error, count)
		var calls sync.WaitGroup
		for i := range errs {
			calls.Go(func() {
				req := make([]byte, 4<<10) // one write holds only some of the calls
				binary.BigEndian.PutUint64(req, uint64(i))
				_, errs[i] = a.Call(context.Background(), "b:1", "m", req)
			})
		}
		synctest.Wait() // all calls wait for the handshake and form one batch
		close(gate)
		calls.Wait()
		require.Zero(t, time.Since(began), "no call waited for its deadline")
		synctest.Wait()
		unreachable := 0
		for i, err := range errs {
			if errors.Is(err, transport.ErrUnreachable) {
				unreachable++
				// The error comes from the writer or the reader, whichever fails first. The
				// reader may find both ends of the pipe closed.
				require.True(t, errors.Is(err, errBrokenPipe) || errors.Is(err, io.ErrClosedPipe) || strings.HasSuffix(err.Error(), "peer hung up"), "%v", err)
				require.False(t, executed[uint64(i)], i)
			} else if err != nil {
				require.ErrorIs(t, err, transport.ErrInterrupted)
			}
		}
		require.NotEmpty(t, executed, "what the first write took")
		require.Greater(t, unreachable, count/2)
	})
}

// pausableConn is a connection whose reads can be paused. It counts the bytes read.
type pausableConn struct {
	net.Conn
	resume atomic.Pointer[chan struct{}] // closed to resume reading
	heard  atomic.Int64
}

func (d *pausableConn) Read(b []byte) (int, error) {
	n, err := d.Conn.Read(b)
	d.heard.Add(int64(n))
	if resume := d.resume.Load(); resume != nil {
		<-*resume
	}
	return n, err
}

// Responses that the caller does not read count against MaxCalls until the calls' contexts are
// done. They are then dropped.
func TestTCPUnreadResponsesAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, maxCalls = 1 << 20, 4
		p := newPipes()
		var line *pausableConn
		p.wrap = func(c net.Conn) net.Conn {
			line = &pausableConn{Conn: c}
			return line
		}
		a := p.tcp(t, "a:1")
		b := p.tcp(t, "b:1", func(c *transport.TCPConfig) { c.MaxCalls, c.QueueBytes.Answers = maxCalls, size })
		var made atomic.Int64
		start(t, a, "a", &host{})
		start(t, b, "b", &host{call: func(_ context.Context, _ transport.Peer, method string, _ []byte) ([]byte, error) {
			if method == "greet" {
				return nil, nil
			}
			made.Add(1)
			return make([]byte, size), nil
		}})
		_, err := a.Call(context.Background(), "b:1", "greet", nil)
		require.NoError(t, err)

		resume := make(chan struct{})
		line.resume.Store(&resume)
		var calls sync.WaitGroup
		defer calls.Wait()
		listen := sync.OnceFunc(func() { close(resume) })
		defer listen()
		call := func() (giveUp func()) {
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			calls.Go(func() {
				defer cancel()
				_, _ = a.Call(ctx, "b:1", "m", nil) // the paused side receives no response
			})
			synctest.Wait()
			return cancel
		}
		cancels := make([]func(), 0, 50)
		for range cap(cancels) {
			cancels = append(cancels, call())
		}
		require.EqualValues(t, 1+maxCalls, made.Load(), "one is queued, the others wait for space")

		cancels[2]()
		synctest.Wait()
		call()
		call()
		require.EqualValues(t, 1+maxCalls+1, made.Load(), "a cancelled call gives its place back")

		pass(3 * time.Second)
		call()
		require.EqualValues(t, 1+maxCalls+2, made.Load(), "so does one whose deadline passed")

		heard := line.heard.Load()
		listen()
		_, err = a.Call(context.Background(), "b:1", "greet", nil)
		require.NoError(t, err)
		require.Less(t, line.heard.Load()-heard, int64(3*size), "the answers of calls that ended are dropped")
	})
}

// A call counts against MaxCalls until its handler returns, even if the caller cancels.
func TestTCPCancelledCallCountsWhileItRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPipes()
		a, b := p.tcp(t, "a:1"), p.tcp(t, "b:1", func(c *transport.TCPConfig) { c.MaxCalls = 1 })
		release := make(chan struct{})
		hurry := sync.OnceFunc(func() { close(release) })
		defer hurry()
		start(t, a, "a", &host{})
		start(t, b, "b", &host{call: func(ctx context.Context, _ transport.Peer, _ string, _ []byte) ([]byte, error) {
			<-ctx.Done()
			<-release // ignores its context
			return nil, nil
		}})
		for _, want := range []error{transport.ErrInterrupted, transport.ErrUnreachable} {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			_, err := a.Call(ctx, "b:1", "m", nil)
			cancel()
			require.ErrorIs(t, err, want)
			synctest.Wait()
		}
		hurry()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, err := a.Call(ctx, "b:1", "m", nil)
		require.ErrorIs(t, err, transport.ErrInterrupted, "executed again")
	})
}

// A caller that keeps sending and does not even read rejections is disconnected.
func TestTCPUnreadRefusalsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPipes()
		var line *pausableConn
		p.wrap = func(c net.Conn) net.Conn {
			line = &pausableConn{Conn: c}
			return line
		}
		a := p.tcp(t, "a:1")
		b := p.tcp(t, "b:1", func(c *transport.TCPConfig) { c.MaxCalls, c.QueueBytes.Answers = 1, 1 })
		start(t, a, "a", &host{})
		start(t, b, "b", &host{call: func(ctx context.Context, _ transport.Peer, method string, _ []byte) ([]byte, error) {
			if method != "greet" {
				<-ctx.Done()
			}
			return nil, nil
		}})
		_, err := a.Call(context.Background(), "b:1", "greet", nil)
		require.NoError(t, err)
		resume := make(chan struct{})
		line.resume.Store(&resume)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		var calls sync.WaitGroup
		for range 15_000 {
			calls.Go(func() { _, _ = a.Call(ctx, "b:1", "m", nil) })
		}
		synctest.Wait()
		hungUp := false
		select {
		case <-p.dialed[0].closed: // its writer saw the close
			hungUp = true
		default:
		}
		close(resume)
		calls.Wait()
		require.True(t, hungUp)
	})
}

// A response that is queued when its caller gives up does not cross the link. The others still do.
func TestTCPQueuedResponsesAreWithdrawn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, count = 100 << 10, 50
		p := newPipes()
		var line *pausableConn
		p.wrap = func(c net.Conn) net.Conn {
			line = &pausableConn{Conn: c}
			return line
		}
		a, b := p.tcp(t, "a:1"), p.tcp(t, "b:1")
		start(t, a, "a", &host{})
		start(t, b, "b", &host{call: func(context.Context, transport.Peer, string, []byte) ([]byte, error) {
			return make([]byte, size), nil
		}})
		_, err := a.Call(t.Context(), "b:1", "m", nil)
		require.NoError(t, err)

		resume := make(chan struct{})
		line.resume.Store(&resume)
		heard := line.heard.Load()
		impatient, giveUp := context.WithCancel(t.Context())
		defer giveUp()

		var calls sync.WaitGroup
		var answered atomic.Int64
		for i := range count {
			ctx := impatient
			if i%10 == 9 {
				ctx = t.Context()
			}
			calls.Go(func() {
				if response, _ := a.Call(ctx, "b:1", "m", nil); len(response) == size {
					answered.Add(1)
				}
			})
			synctest.Wait()
		}

		giveUp()
		synctest.Wait()
		close(resume)
		calls.Wait()
		require.EqualValues(t, count/10, answered.Load())
		require.Less(t, line.heard.Load()-heard, int64((count/10+2)*size), "only the first response was being written already")
	})
}
