package transporttest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
)

func callAnswered(t *check, net Network) {
	type asked struct {
		from   transport.Peer
		method string
	}
	seen := make(chan asked, 1)
	a, b := two(t, net, func(n *node) {
		n.call = func(_ context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
			put(t, seen, asked{from, method})
			return req, nil
		}
	})

	for i, size := range []int{0, 1, 100_000, min(4<<20, net.MaxFrame)} {
		req := pattern(i, size)
		resp, err := a.Call(within(t), b.Addr(), name(i), bytes.Clone(req))
		require.NoError(t, err)
		require.Equal(t, len(req), len(resp))
		require.True(t, bytes.Equal(req, resp), "data changed in transit")
		require.Equal(t, asked{transport.Peer{Addr: a.Addr(), Identity: identity("a")}, name(i)}, next(t, seen))
	}
}

func callSelf(t *check, net Network) {
	a := begin(t, net.New(), identity("a"))
	resp, err := a.Call(within(t), a.Addr(), "me", []byte("x"))
	require.NoError(t, err)
	require.Equal(t, "me:x", string(resp))
	a.Send(a.Addr(), transport.Control, []byte("y"))
	require.Equal(t, "y", string(next(t, a.frames).data))
}

func callTooLarge(t *check, net Network) {
	a, b := two(t, net)
	for _, to := range []string{b.Addr(), a.Addr()} { // a node learns the limit from its own address
		_, err := a.Call(within(t), to, "m", make([]byte, net.MaxFrame+1))
		var tooLarge *transport.TooLargeError
		require.ErrorAs(t, err, &tooLarge)
		require.Equal(t, transport.TooLargeError{Size: net.MaxFrame + 1, Max: net.MaxFrame}, *tooLarge)
		require.ErrorIs(t, err, transport.ErrUnreachable)
	}
}

func responseTooLarge(t *check, net Network) {
	a, b := two(t, net, func(n *node) {
		n.call = func(_ context.Context, _ transport.Peer, method string, _ []byte) ([]byte, error) {
			if method == "big" {
				return make([]byte, net.MaxFrame+1), nil
			}
			return []byte(method), nil
		}
	})

	_, err := a.Call(within(t), b.Addr(), "big", nil)
	var remote *transport.RemoteError
	require.ErrorAs(t, err, &remote)

	resp, err := a.Call(within(t), b.Addr(), "small", nil)
	require.NoError(t, err)
	require.Equal(t, "small", string(resp))
}

// blockingCall installs a call handler that blocks until its context is done and reports the
// error.
func blockingCall(t *check, began chan<- context.Context, ended chan<- error) func(*node) {
	return func(n *node) {
		n.call = func(ctx context.Context, _ transport.Peer, _ string, _ []byte) ([]byte, error) {
			put(t, began, ctx)
			<-ctx.Done()
			put(t, ended, ctx.Err())
			return nil, ctx.Err()
		}
	}
}

// beginCall makes a call from a to b in the background. The channel receives its error.
func beginCall(t *check, a, b *node, method string) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := a.Call(lasting(t), b.Addr(), method, nil)
		result <- err
	}()
	return result
}

func callDeadline(t *check, net Network) {
	began := make(chan context.Context, 1)
	ended := make(chan error, 1)
	a, b := two(t, net, blockingCall(t, began, ended))

	var err error
	// Find a deadline that is long enough to reach the handler on this machine.
	for d := 100 * time.Millisecond; len(began) == 0 && d < time.Minute; d *= 2 {
		ctx, cancel := context.WithTimeout(t.ctx, d)
		_, err = a.Call(ctx, b.Addr(), "m", nil)
		cancel()
		require.Error(t, err)
	}

	// Either side may notice first.
	var remote *transport.RemoteError
	if !errors.As(err, &remote) {
		require.ErrorIs(t, err, transport.ErrInterrupted)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	}
	_, ok := next(t, began).Deadline()
	require.True(t, ok, "the handler has the deadline")
	require.Error(t, next(t, ended))
}

// deadlineRounding allows a transport to send timeouts in whole seconds.
const deadlineRounding = time.Second

func callDeadlines(t *check, net Network) {
	deadlines := make(chan time.Time, 1)
	a, b := two(t, net, func(n *node) {
		n.call = func(ctx context.Context, _ transport.Peer, _ string, _ []byte) ([]byte, error) {
			deadline, _ := ctx.Deadline()
			put(t, deadlines, deadline)
			return nil, nil
		}
	})

	for _, allowed := range []time.Duration{time.Hour, 0} {
		begun := time.Now()
		ctx := t.ctx
		cancel := context.CancelFunc(func() {})
		want := transport.DefaultCallTimeout
		if allowed > 0 {
			ctx, cancel = context.WithTimeout(ctx, allowed)
			want = allowed
		}

		_, err := a.Call(ctx, b.Addr(), "m", nil)
		cancel()
		require.NoError(t, err)

		// The timeout starts at some time during the call, however slow the machine is.
		earliest := begun.Add(want - deadlineRounding)
		latest := time.Now().Add(want + deadlineRounding)
		require.WithinRange(t, next(t, deadlines), earliest, latest, "the handler's deadline, for a timeout of %v", want)
	}
}

func callCancelled(t *check, net Network) {
	began := make(chan context.Context, 1)
	ended := make(chan error, 1)
	a, b := two(t, net, blockingCall(t, began, ended))

	ctx, cancel := context.WithCancel(t.ctx)
	result := make(chan error, 1)
	go func() {
		_, err := a.Call(ctx, b.Addr(), "m", nil)
		result <- err
	}()
	next(t, began)

	cancel()
	err := next(t, result)
	require.ErrorIs(t, err, transport.ErrInterrupted)
	require.ErrorIs(t, err, context.Canceled)
	require.NotErrorIs(t, err, transport.ErrUnreachable)
	require.ErrorIs(t, next(t, ended), context.Canceled)
}

func callEnded(t *check, net Network) {
	var calls atomic.Int64
	a, b := two(t, net, func(n *node) {
		n.call = func(context.Context, transport.Peer, string, []byte) ([]byte, error) {
			calls.Add(1)
			return nil, nil
		}
	})

	ctx, cancel := context.WithCancel(t.ctx)
	cancel()
	_, err := a.Call(ctx, b.Addr(), "m", nil)
	require.ErrorIs(t, err, transport.ErrUnreachable)
	require.ErrorIs(t, err, context.Canceled)
	_, err = a.OpenStream(ctx, b.Addr(), "m")
	require.ErrorIs(t, err, transport.ErrUnreachable)
	require.ErrorIs(t, err, context.Canceled)

	_, err = a.Call(within(t), b.Addr(), "m", nil)
	require.NoError(t, err)
	require.EqualValues(t, 1, calls.Load())
}

func callErrors(t *check, net Network) {
	failures := map[string]error{
		"plain":   errors.New("it broke"),
		"coded":   &coded{"not_leader", "ask n2"},
		"wrapped": fmt.Errorf("while serving: %w", &coded{"gone", "no topic"}),
		"passed":  fmt.Errorf("forwarded: %w", &transport.RemoteError{Code: "behind", Message: "at 7"}),
	}
	want := map[string]transport.RemoteError{
		"plain":   {Message: "it broke"},
		"coded":   {Code: "not_leader", Message: "ask n2"},
		"wrapped": {Code: "gone", Message: "while serving: no topic"},
		"passed":  {Code: "behind", Message: "at 7"},
	}

	a, b := two(t, net, func(n *node) {
		n.call = func(_ context.Context, _ transport.Peer, method string, _ []byte) ([]byte, error) {
			return []byte("ignored"), failures[method]
		}
	})

	for method, w := range want {
		_, err := a.Call(within(t), b.Addr(), method, nil)
		var remote *transport.RemoteError
		require.ErrorAs(t, err, &remote, method)
		require.Equal(t, w, *remote)
		require.NotErrorIs(t, err, transport.ErrUnreachable)
		require.NotErrorIs(t, err, transport.ErrInterrupted)
	}
}

func callPanics(t *check, net Network) {
	a, b := two(t, net, func(n *node) {
		n.call = func(_ context.Context, _ transport.Peer, method string, _ []byte) ([]byte, error) {
			if method == "bad" {
				panic(handlerPanic)
			}
			return []byte(method), nil
		}
	})

	_, err := a.Call(within(t), b.Addr(), "bad", nil)
	var remote *transport.RemoteError
	require.ErrorAs(t, err, &remote)

	resp, err := a.Call(within(t), b.Addr(), "good", nil)
	require.NoError(t, err)
	require.Equal(t, "good", string(resp))
}

func callsOverlap(t *check, net Network) {
	const slow = 50
	arrived := make(chan struct{}, slow)
	release := make(chan struct{})
	a, b := two(t, net, func(n *node) {
		n.call = func(_ context.Context, _ transport.Peer, method string, req []byte) ([]byte, error) {
			if method == "slow" {
				put(t, arrived, struct{}{})
				t.await(release)
			}
			return req, nil
		}
	})

	results := make(chan error, slow)
	for i := range slow {
		go func() {
			resp, err := a.Call(lasting(t), b.Addr(), "slow", []byte{byte(i)})
			if err == nil && (len(resp) != 1 || resp[0] != byte(i)) {
				err = fmt.Errorf("call %d got the answer %v", i, resp)
			}
			results <- err
		}()
	}
	for range slow {
		next(t, arrived)
	}

	_, err := a.Call(within(t), b.Addr(), "fast", nil)
	require.NoError(t, err)

	close(release)
	for range slow {
		require.NoError(t, next(t, results))
	}
}

func unreachable(t *check, net Network) {
	a := begin(t, net.New(), identity("a"))
	for range 3 {
		a.Send(net.Nobody, transport.Append, []byte("lost"))
		_, err := a.Call(within(t), net.Nobody, "m", nil)
		require.ErrorIs(t, err, transport.ErrUnreachable)
		require.NotErrorIs(t, err, transport.ErrInterrupted)
		_, err = a.OpenStream(within(t), net.Nobody, "m")
		require.ErrorIs(t, err, transport.ErrUnreachable)
	}
}

func closeServer(t *check, net Network) {
	began := make(chan context.Context, 1)
	ended := make(chan error, 1)
	a, b := two(t, net, blockingCall(t, began, ended))

	result := beginCall(t, a, b, "m")
	next(t, began)

	require.NoError(t, b.Close())
	require.Error(t, next(t, ended), "Close ends the contexts of handlers")
	err := next(t, result)
	require.ErrorIs(t, err, transport.ErrInterrupted)
	require.NotErrorIs(t, err, context.Canceled, "the caller's context did not end")
}

// callOnce checks that a transport does not resend an unanswered request on a new connection,
// which could execute it twice.
func callOnce(t *check, net Network) {
	began := make(chan context.Context, 1)
	ended := make(chan error, 1)
	patient := blockingCall(t, began, ended)
	a, b := two(t, net, func(n *node) {
		patient(n)
		wait := n.call
		n.call = func(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
			if method == "first" {
				return nil, nil
			}
			return wait(ctx, from, method, req)
		}
	})

	_, err := a.Call(within(t), b.Addr(), "first", nil)
	require.NoError(t, err)

	result := beginCall(t, a, b, "once")
	next(t, began)

	require.NoError(t, b.Close())
	methods := make(chan string, 1000)
	begin(t, net.Again(b.Addr()), identity("b"), func(n *node) {
		n.call = func(_ context.Context, _ transport.Peer, method string, _ []byte) ([]byte, error) {
			put(t, methods, method)
			return nil, nil
		}
	})

	err = next(t, result)
	require.ErrorIs(t, err, transport.ErrInterrupted)
	require.NotErrorIs(t, err, transport.ErrUnreachable, "it was executed")

	eventually(t, "calls reach the new process", func() bool {
		_, err := a.Call(within(t), b.Addr(), "next", nil)
		return err == nil
	})
	for len(methods) > 0 {
		require.Equal(t, "next", <-methods)
	}
}

func closeCaller(t *check, net Network) {
	began := make(chan context.Context, 1)
	ended := make(chan error, 1)
	a, b := two(t, net, blockingCall(t, began, ended))

	result := beginCall(t, a, b, "m")
	next(t, began)

	require.NoError(t, a.Close())
	err := next(t, result)
	require.ErrorIs(t, err, transport.ErrInterrupted)
	require.ErrorIs(t, err, transport.ErrClosed)
	require.Error(t, next(t, ended), "the handler's context is canceled")
}

func failedCallOnce(t *check, net Network) {
	var executed atomic.Int64
	a, b := two(t, net, func(n *node) {
		n.call = func(_ context.Context, _ transport.Peer, method string, _ []byte) ([]byte, error) {
			executed.Add(1)
			switch method {
			case "panic":
				panic(handlerPanic)
			case "unreachable":
				return nil, transport.ErrUnreachable // as from a handler that forwards the call
			}
			return nil, errors.New("it broke")
		}
	})

	for _, method := range []string{"error", "panic", "unreachable"} {
		_, err := a.Call(within(t), b.Addr(), method, nil)
		require.EqualValues(t, 1, executed.Swap(0), "executions of one call")
		require.Error(t, err)
		require.NotErrorIs(t, err, transport.ErrUnreachable, "it was executed")
	}
}

// brokenCallOnce interrupts a call while its peer stays reachable, so that a retry would succeed.
func brokenCallOnce(t *check, net Network) {
	var executed atomic.Int64
	release := make(chan struct{})
	a := begin(t, net.New(), withID("a", 1))
	b := begin(t, net.New(), withID("b", 1), func(n *node) {
		n.call = func(_ context.Context, _ transport.Peer, method string, _ []byte) ([]byte, error) {
			if method == "once" {
				executed.Add(1)
				t.await(release)
			}
			return nil, nil
		}
	})
	reachable := func() bool {
		_, err := a.Call(within(t), b.Addr(), "m", nil)
		return err == nil
	}
	eventually(t, "a call succeeds", reachable) // some clients retry only on a reused connection

	result := beginCall(t, a, b, "once")
	eventually(t, "the call is executed", func() bool { return executed.Load() > 0 })

	if net.Break != nil {
		net.Break()
	} else {
		b.SetIdentity(withID("b", 2))
		b.SetIdentity(withID("b", 1))
	}
	eventually(t, "calls succeed again", reachable)

	close(release)
	require.NotErrorIs(t, next(t, result), transport.ErrUnreachable, "it was executed")
	require.EqualValues(t, 1, executed.Load(), "executions of one call")
}

func callLeavesHandler(t *check, net Network) {
	ctx, cancel := context.WithCancel(lasting(t))
	defer cancel()
	a, b := two(t, net, func(n *node) {
		n.call = func(context.Context, transport.Peer, string, []byte) ([]byte, error) {
			cancel()
			t.await(nil) // a handler that ignores its context
			return nil, nil
		}
	})

	_, err := a.Call(ctx, b.Addr(), "m", nil)
	require.ErrorIs(t, err, context.Canceled)
	_, err = a.Call(expiring(t, 20*time.Millisecond), b.Addr(), "m", nil)
	require.Error(t, err)
}

func callsAreCopies(t *check, net Network) {
	const count, size = 10, 100
	requests := make(chan []byte, count)
	a, b := two(t, net, func(n *node) {
		n.call = func(_ context.Context, _ transport.Peer, _ string, req []byte) ([]byte, error) {
			put(t, requests, req)
			return bytes.Clone(req), nil
		}
	})

	var responses [][]byte
	for i := range count {
		resp, err := a.Call(within(t), b.Addr(), "m", pattern(i, size))
		require.NoError(t, err)
		responses = append(responses, resp)
	}

	for i, resp := range responses {
		require.True(t, bytes.Equal(pattern(i, size), next(t, requests)), "a request changed after its delivery")
		require.True(t, bytes.Equal(pattern(i, size), resp), "a response changed after its delivery")
	}
}
