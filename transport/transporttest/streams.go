package transporttest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
)

// echo copies a stream's input back to it.
func echo(s transport.Stream) error {
	_, err := io.Copy(struct{ io.Writer }{s}, struct{ io.Reader }{s})
	return err
}

func open(t *check, a, b *node, method string) transport.Stream {
	s, err := a.OpenStream(lasting(t), b.Addr(), method)
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func streamEcho(t *check, net Network) {
	a, b := two(t, net)
	for i, size := range []int{0, 1, 100_000, 4 << 20} {
		s := open(t, a, b, "echo")
		want := pattern(i, size)
		written := make(chan error, 1)
		go func() {
			_, err := s.Write(want)
			written <- errors.Join(err, s.CloseWrite())
		}()

		got, err := io.ReadAll(s)
		require.NoError(t, err)
		require.NoError(t, next(t, written))
		require.Equal(t, size, len(got))
		require.True(t, bytes.Equal(want, got), "data changed in transit")

		n, err := s.Read(make([]byte, 1))
		require.Zero(t, n)
		require.Equal(t, io.EOF, err, "Read keeps returning EOF")

		require.NoError(t, s.Close())
		require.NoError(t, s.Close())
		_, err = s.Write([]byte("x"))
		require.Error(t, err)
		_, err = s.Read(make([]byte, 1))
		require.Error(t, err)
	}
}

func streamHalves(t *check, net Network) {
	a, b := two(t, net, func(n *node) {
		n.stream = func(_ context.Context, _ transport.Peer, _ string, s transport.Stream) error {
			_, err := s.Write([]byte("done asking"))
			if err = errors.Join(err, s.CloseWrite()); err != nil {
				return err
			}
			got, err := io.ReadAll(s)
			put(t, n.frames, frame{data: got})
			return err
		}
	})

	s := open(t, a, b, "m")
	got, err := io.ReadAll(s)
	require.NoError(t, err)
	require.Equal(t, "done asking", string(got))

	_, err = s.Write(pattern(1, 300_000))
	require.NoError(t, err, "the handler still reads")
	require.NoError(t, s.CloseWrite())
	require.True(t, bytes.Equal(pattern(1, 300_000), next(t, b.frames).data))
}

func streamBackPressure(t *check, net Network) {
	const size = 32 << 20
	release := make(chan struct{})
	a, b := two(t, net, func(n *node) {
		n.stream = func(_ context.Context, _ transport.Peer, _ string, s transport.Stream) error {
			t.await(release)
			n, err := io.Copy(io.Discard, s)
			if err == nil {
				_, err = fmt.Fprint(s, n)
			}
			return err
		}
	})

	s := open(t, a, b, "slow")
	var written atomic.Int64
	result := make(chan error, 1)
	go func() {
		piece := pattern(1, 32<<10)
		for range size / len(piece) {
			n, err := s.Write(piece)
			written.Add(int64(n))
			if err != nil {
				result <- err
				return
			}
		}
		result <- s.CloseWrite()
	}()

	waitUntilStalled(t, a, b, &written)
	require.Less(t, written.Load(), int64(size), "the writer must block while the peer is not reading")

	close(release)
	require.NoError(t, next(t, result))
	got, err := io.ReadAll(s)
	require.NoError(t, err)
	require.Equal(t, fmt.Sprint(size), string(got))
}

// waitUntilStalled waits until a writer has blocked or finished: it makes no progress during
// many calls.
func waitUntilStalled(t *check, a, b *node, written *atomic.Int64) {
	eventually(t, "something is written", func() bool { return written.Load() > 0 })

	var seen int64
	for still := 0; still < 200; still++ {
		_, err := a.Call(within(t), b.Addr(), "m", pattern(1, 10_000))
		require.NoError(t, err)
		if now := written.Load(); now != seen {
			seen = now
			still = 0
		}
	}
}

func streamErrors(t *check, net Network) {
	a, b := two(t, net, func(n *node) {
		n.stream = func(_ context.Context, _ transport.Peer, method string, s transport.Stream) error {
			if _, err := s.Write([]byte("so far")); err != nil {
				return err
			}
			if method == "panic" {
				panic(handlerPanic)
			}
			return fmt.Errorf("then: %w", &coded{"damaged", "bad segment"})
		}
	})

	got, err := io.ReadAll(open(t, a, b, "error"))
	require.Equal(t, "so far", string(got))
	var remote *transport.RemoteError
	require.ErrorAs(t, err, &remote)
	require.Equal(t, transport.RemoteError{Code: "damaged", Message: "then: bad segment"}, *remote)

	got, err = io.ReadAll(open(t, a, b, "panic"))
	require.Equal(t, "so far", string(got))
	require.ErrorAs(t, err, &remote)
}

func streamHandlerCloses(t *check, net Network) {
	a, b := two(t, net, func(n *node) {
		n.stream = func(_ context.Context, _ transport.Peer, _ string, s transport.Stream) error {
			defer s.Close()
			_, err := s.Write(pattern(1, 300_000))
			return err
		}
	})

	got, err := io.ReadAll(open(t, a, b, "m"))
	require.NoError(t, err)
	require.True(t, bytes.Equal(pattern(1, 300_000), got))
}

func streamHandlerLeaves(t *check, net Network) {
	a, b := two(t, net, func(n *node) {
		n.stream = func(context.Context, transport.Peer, string, transport.Stream) error { return nil }
	})

	s := open(t, a, b, "m")
	_ = writeUntilError(t, s, new(atomic.Int64)) // must not block forever
	n, err := s.Read(make([]byte, 1))
	require.Zero(t, n)
	require.Equal(t, io.EOF, err)
}

// readUntilError drains a stream.
func readUntilError(s transport.Stream) error {
	b := make([]byte, 32<<10)
	for {
		if _, err := s.Read(b); err != nil {
			return err
		}
	}
}

// An openStream is a stream from a to b whose handler has responded, and now reads until the stream ends.
type openStream struct {
	transport.Stream
	a, b  *node
	ended <-chan error // the handler's read error, once its context has ended too
}

func greetedStream(t *check, net Network) openStream {
	ended := make(chan error, 1)
	a, b := two(t, net, func(n *node) {
		n.stream = func(ctx context.Context, _ transport.Peer, _ string, s transport.Stream) error {
			_, _ = s.Write([]byte("hello"))
			err := readUntilError(s)
			<-ctx.Done()
			put(t, ended, err)
			return nil // the stream is already broken
		}
	})

	s := open(t, a, b, "m")
	_, err := io.ReadFull(s, make([]byte, 5))
	require.NoError(t, err)
	return openStream{Stream: s, a: a, b: b, ended: ended}
}

func streamBroken(t *check, net Network) {
	s := greetedStream(t, net)

	require.NoError(t, s.b.Close())
	for _, err := range []error{readUntilError(s), next(t, s.ended)} {
		require.ErrorIs(t, err, transport.ErrInterrupted)
		require.NotErrorIs(t, err, io.EOF)
	}
}

func streamOpenerCloses(t *check, net Network) {
	s := greetedStream(t, net)

	require.NoError(t, s.a.Close())
	err := readUntilError(s)
	require.ErrorIs(t, err, transport.ErrInterrupted)
	require.ErrorIs(t, err, transport.ErrClosed)
	require.ErrorIs(t, next(t, s.ended), transport.ErrInterrupted)
}

func streamContext(t *check, net Network) {
	ended := make(chan error, 1)
	a, b := two(t, net, func(n *node) {
		n.stream = func(ctx context.Context, _ transport.Peer, _ string, s transport.Stream) error {
			_, _ = s.Write([]byte("hello"))
			<-ctx.Done()
			err := readUntilError(s)
			put(t, ended, err)
			return err
		}
	})

	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	s, err := a.OpenStream(ctx, b.Addr(), "m")
	require.NoError(t, err)
	_, err = io.ReadFull(s, make([]byte, 5))
	require.NoError(t, err)

	reading := make(chan error, 1)
	go func() { reading <- readUntilError(s) }()
	cancel()
	err = next(t, reading)
	require.ErrorIs(t, err, transport.ErrInterrupted)
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, next(t, ended), transport.ErrInterrupted)
	require.NoError(t, s.Close())
}

func streamClosed(t *check, net Network) {
	s := greetedStream(t, net)

	require.NoError(t, s.Close())
	require.ErrorIs(t, next(t, s.ended), transport.ErrInterrupted)
}

func streamCloseFrees(t *check, net Network) {
	release := make(chan struct{})
	ended := make(chan error, 1)
	a, b := two(t, net, func(n *node) {
		n.stream = func(_ context.Context, _ transport.Peer, _ string, s transport.Stream) error {
			t.await(release) // read nothing until released
			put(t, ended, readUntilError(s))
			return nil
		}
	})

	ctx, cancel := context.WithCancel(t.ctx) // no deadline, so only Close ends the stream
	t.Cleanup(cancel)
	s, err := a.OpenStream(ctx, b.Addr(), "m")
	require.NoError(t, err)

	var written atomic.Int64
	errs := make(chan error, 2)
	go func() { errs <- writeUntilError(t, s, &written) }()
	go func() { errs <- readUntilError(s) }()
	waitUntilStalled(t, a, b, &written)

	closed := make(chan error, 1)
	go func() { closed <- s.Close() }()
	require.NoError(t, next(t, closed), "Close waits for the writer")
	for range 2 {
		require.NotErrorIs(t, next(t, errs), io.EOF)
	}

	close(release)
	require.ErrorIs(t, next(t, ended), transport.ErrInterrupted)
}

func handlerCloseFrees(t *check, net Network) {
	var written atomic.Int64
	freed := make(chan error, 1)
	closing := make(chan struct{})
	a, b := two(t, net, func(n *node) {
		n.stream = func(_ context.Context, _ transport.Peer, _ string, s transport.Stream) error {
			stopped := make(chan error, 1)
			go func() { stopped <- writeUntilError(t, s, &written) }()
			t.await(closing)
			_ = s.Close()
			put(t, freed, next(t, stopped))
			return nil
		}
	})

	ctx, cancel := context.WithCancel(t.ctx) // no deadline, so only Close ends the stream
	t.Cleanup(cancel)
	s, err := a.OpenStream(ctx, b.Addr(), "m")
	require.NoError(t, err)
	waitUntilStalled(t, a, b, &written)

	close(closing)
	require.Error(t, next(t, freed))
	_ = s.Close()
}

func streamEndsWhileWritten(t *check, net Network) {
	flows := make(chan error, 1)
	a, b := two(t, net, func(n *node) {
		n.stream = func(_ context.Context, _ transport.Peer, _ string, s transport.Stream) error {
			_, err := io.CopyN(io.Discard, s, 100_000)
			put(t, flows, err)
			_, err = io.Copy(io.Discard, s)
			return err
		}
	})

	for range 20 {
		s := open(t, a, b, "m")
		var written atomic.Int64
		stopped := make(chan error, 1)
		go func() { stopped <- writeUntilError(t, s, &written) }()
		require.NoError(t, next(t, flows))

		require.NoError(t, s.CloseWrite())
		require.Error(t, next(t, stopped))
		got, err := io.ReadAll(s)
		require.NoError(t, err, "data was sent after CloseWrite")
		require.Empty(t, got)
		require.NoError(t, s.Close())
	}
}

func writeUntilError(t *check, s transport.Stream, written *atomic.Int64) error {
	piece := pattern(1, 1000)
	for range 1 << 20 {
		n, err := s.Write(piece)
		written.Add(int64(n))
		if err = cmp.Or(err, t.ctx.Err()); err != nil {
			return err
		}
	}

	t.Errorf("Stream.Write took a gigabyte when it had to block or fail")
	return io.ErrNoProgress
}

func streamIntroduced(t *check, net Network) {
	a, b := two(t, net, func(n *node) {
		n.stream = func(ctx context.Context, from transport.Peer, method string, _ transport.Stream) error {
			if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < 30*time.Minute {
				t.Errorf("the handler's deadline is earlier than that of OpenStream")
			}
			put(t, n.frames, frame{from: from, data: []byte(method)})
			return nil
		}
	})

	a.SetIdentity(withID("a", 1))
	open(t, a, b, "topic.copy")
	got := next(t, b.frames)
	require.Equal(t, transport.Peer{Addr: a.Addr(), Identity: withID("a", 1)}, got.from)
	require.Equal(t, "topic.copy", string(got.data))
}

func streamDeadline(t *check, net Network) {
	var began, ended atomic.Int64
	a, b := two(t, net, func(n *node) {
		n.stream = func(ctx context.Context, _ transport.Peer, _ string, _ transport.Stream) error {
			began.Add(1)
			t.await(ctx.Done())
			ended.Add(1)
			t.await(nil) // its return must not be what ends the stream
			return nil
		}
	})

	// Find a deadline that is long enough to reach the handler on this machine.
	for d := 50 * time.Millisecond; began.Load() == 0; d *= 2 {
		require.Less(t, d, waitTimeout, "no stream reached the handler")
		if s, err := a.OpenStream(expiring(t, d), b.Addr(), "m"); err == nil {
			t.Cleanup(func() { _ = s.Close() })
			require.ErrorIs(t, readUntilError(s), transport.ErrInterrupted)
		}
	}
	eventually(t, "the handler's context ends", func() bool { return ended.Load() == began.Load() })
}

func streamCopies(t *check, net Network) {
	a, b := two(t, net)
	s := open(t, a, b, "echo")
	want := pattern(1, 100_000)
	go func() {
		buffer := make([]byte, 1000)
		for piece := range slices.Chunk(want, len(buffer)) {
			copy(buffer, piece)
			_, _ = s.Write(buffer) // the reader sees a failure
			clear(buffer)
		}
		_ = s.CloseWrite()
	}()

	got, err := io.ReadAll(s)
	require.NoError(t, err)
	require.True(t, bytes.Equal(want, got), "the peer read what the buffer held after Write returned")
}
