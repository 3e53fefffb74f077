package transporttest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/transport"
)

// A defect breaks one rule. The check must fail with a message that contains says.
type defect struct {
	check string
	apply func(*broken)
	says  string
}

const (
	wrongError = "Target error should be in err chain"
	wrongValue = "Not equal"
	noError    = "An error is expected"
	missing    = "did not arrive"
)

var defects = []defect{
	{"frames arrive in order, per class", duplicatesFrames, "order within"},
	{"frames of every size up to the limit", truncatesFrames(64 << 10), wrongValue},
	{"an oversized frame is dropped without affecting others", truncatesFrames(10), wrongValue},
	{"an oversized frame is dropped without affecting others", countsNothing, wrongValue},
	{"receivers own their frames", consumesFrames, wrongValue},
	{"a frame handler's panic is recovered", deafAfterPanic, "frames arrive again"},
	{"bulk does not delay control, append or calls", oneReader, missing},
	{"frames are handled one at a time", detachesFrames, "concurrently"},
	{"Send does not block", slowSend, "Send blocked"},
	{"a queue is bounded", truncatesFrames(1), "no frame for a stalled peer was dropped"},
	{"a full control queue delays nothing else", whenFull(func() { select {} }), "Send did not return"},
	{"a full control queue delays nothing else", whenFull(func() { <-time.After(10 * time.Millisecond) }), "Send blocked"},
	{"a full control queue delays nothing else", slowClose, "Close must drop"},
	{"a full append queue delays nothing else", oneQueue, "another peer"},
	{"a full append queue delays nothing else", oneWriterPerClass, "another peer"},
	{"a full bulk queue delays nothing else", oneReader, "the other classes"},

	{"a call is answered", altersPeer(func(p *transport.Peer) { p.Addr = "" }), wrongValue},
	{"a call is answered", altersPeer(func(p *transport.Peer) { p.User = p.Name }), wrongValue},
	{"a node can call itself", skipsSelf, missing},
	{"a request over the limit is not sent", callsFailWith(transport.ErrUnreachable), "TooLargeError"},
	{"an answer over the limit is an error", callsFailWith(transport.ErrInterrupted), "RemoteError"},
	{"a call's deadline is propagated", handlerTimeout(time.Hour), missing},
	{"deadlines are preserved or defaulted", handlerTimeout(time.Minute), "timeout of 1h"},
	{"deadlines are preserved or defaulted", defaultTimeout(12 * time.Second), "timeout of 10s"},
	{"deadlines are preserved or defaulted", defaultTimeout(8 * time.Second), "timeout of 10s"},
	{"a cancelled call ends at both sides", handlerTimeout(time.Second), wrongError},
	{"a call with a done context is not sent", ignoresContexts, "peer unreachable"},
	{"errors of handlers keep code and text", callsFailWith(&transport.RemoteError{Message: "it broke"}), wrongValue},
	{"a handler's panic fails only its call", callsFailWith(nil), "RemoteError"},
	{"slow calls do not block others", oneCallAtATime, "Call did not return"},
	{"an unreachable peer", callsFailWith(transport.ErrInterrupted), wrongError},
	{"an unreachable peer", callsFailWith(io.EOF), "which is not ErrUnreachable"},
	{"an unreachable peer", cannotOpen, "does not match ErrUnreachable"},
	{"a peer restarts", neverReconnects, "calls reach the new process"},
	{"closing the server interrupts calls", handlerTimeout(time.Hour), "Close did not return"},
	{"an interrupted call is not retried", retries(transport.ErrInterrupted), "interrupted"},
	{"a failed call is not retried", retries(nil), "executions of one call"},
	{"a call is not retried on a new connection", retries(transport.ErrInterrupted), "executions of one call"},
	{"a call ends without its handler", ignoresContexts, wrongError},
	{"receivers own requests and responses", reusesRequests, "a request changed"},
	{"receivers own requests and responses", reusesResponses, "a response changed"},
	{"closing the caller interrupts calls", callsFailWith(transport.ErrInterrupted), "transport: closed"},

	{"bytes flow both ways in a stream", readsEndWith(nil), "neither a byte nor an error"},
	{"bytes flow both ways in a stream", inStreams(closesOnce), "closed twice"},
	{"either side may end its half first", inStreams(noHalfClose), "Error"},
	{"a stream applies backpressure", inStreams(writesAtEnd), "the writer must block"},
	{"errors end a stream after its bytes", readsEndWith(io.EOF), "RemoteError"},
	{"a handler may close its stream", inStreams(writesAtEnd), "Should be true"},
	{"a handler that returned ends writes", inStreams(failedWritesBlock), "Stream.Write did not return"},
	{"a broken stream does not return EOF", readsEndWith(io.EOF), wrongError},
	{"closing the opener breaks its streams", readsEndWith(transport.ErrInterrupted), "transport: closed"},
	{"a context ends a stream at both sides", ignoresContexts, "Stream.Read did not return"},
	{"closing a stream reaches the handler", inStreams(ignoresClose), "Stream.Read did not return"},
	{"closing a stream unblocks its reader and writer", inStreams(ignoresClose), "Stream.Write did not return"},
	{"a handler's Close unblocks its writer", inStreams(ignoresClose), "Stream.Write did not return"},
	{"no data follows CloseWrite", inStreams(failedWritesBlock), "Stream.Write did not return"},
	{"a stream's handler learns the peer and method", altersPeer(func(p *transport.Peer) { p.Process = 0 }), wrongValue},
	{"a stream's handler learns the peer and method", handlerTimeout(transport.DefaultCallTimeout), "deadline is earlier"},
	{"a deadline ends a stream at both sides", ignoresContexts, "Stream.Read did not return"},
	{"a deadline ends a stream at both sides", handlerTimeout(time.Hour), "the handler's context ends"},
	{"Write does not retain its argument", retainsWrites, "after Write returned"},

	{"another cluster is refused and learns nothing", altersIdentity(func(id *transport.Identity) { id.Cluster = "c" }), "unreachable"},
	{"another cluster is refused and learns nothing", callsFailWith(&transport.HandshakeError{Addr: "secret-1"}), "discloses"},
	{"cluster ids must agree once both are known", altersIdentity(func(id *transport.Identity) { id.ClusterID[0] = 0 }), "unreachable"},
	{"an identity can be learned later", keepsIdentity, "carries it"},
	{"an early or invalid identity is ignored", altersIdentity(func(id *transport.Identity) { id.Name = "a" }), wrongValue},
	{"a new identity breaks the streams of rejected peers", keepsIdentity, "Stream.Read did not return"},
	{"another process of the same node is refused", altersIdentity(func(id *transport.Identity) { id.Process = 0 }), "unreachable"},

	{"counters never decrease", forgetsCounters, "decreased"},
	{"starting", altersIdentity(func(id *transport.Identity) { id.Cluster = "c" }), noError},
	{"starting", startsTwice, "once"},
	{"use after close", callsFailWith(transport.ErrUnreachable), "transport: closed"},
	{"use after close", countsNothing, "dropped after Close"},
	{"use after close", panicsAtSecondClose, "close of closed channel"},
	{"concurrent use", mixesResponses, "want"},
	{"close waits for handlers", detachesClose, "Close returned before"},
	{"close while busy", leaksAGoroutine, "Close left goroutines"},
	{"close while busy", func(b *broken) { b.close = func() error { _ = b.Transport.Close(); select {} } }, "Close did not return"},
	{"two transports share nothing", sharesCounters(), "bystander"},
}

func duplicatesFrames(b *broken) {
	b.send = func(to string, class transport.Class, data []byte) {
		b.Transport.Send(to, class, data)
		b.Transport.Send(to, class, data)
	}
}

// truncatesFrames also lets a queue hold more frames than its bound allows.
func truncatesFrames(size int) func(*broken) {
	return func(b *broken) {
		b.send = func(to string, class transport.Class, data []byte) {
			b.Transport.Send(to, class, data[:min(size, len(data))])
		}
	}
}

// consumesFrames acts as if the receiver had got the sender's slice.
func consumesFrames(b *broken) {
	b.send = func(to string, class transport.Class, data []byte) {
		b.Transport.Send(to, class, bytes.Clone(data))
		clear(data)
	}
}

func skipsSelf(b *broken) {
	b.send = func(to string, class transport.Class, data []byte) {
		if to != b.Addr() {
			b.Transport.Send(to, class, data)
		}
	}
}

func slowSend(b *broken) {
	b.send = func(to string, class transport.Class, data []byte) {
		<-time.After(2 * time.Millisecond)
		b.Transport.Send(to, class, data)
	}
}

func (b *broken) full(class transport.Class) bool { return b.Stats().Classes[class].FramesDropped > 0 }

func whenFull(wait func()) func(*broken) {
	return func(b *broken) {
		b.send = func(to string, class transport.Class, data []byte) {
			if b.full(class) {
				wait()
			}
			b.Transport.Send(to, class, data)
		}
	}
}

// oneQueue drops the frames for all peers once the queue of one is full.
func oneQueue(b *broken) {
	oversized := make([]byte, testMaxFrame+1)
	b.send = func(to string, class transport.Class, data []byte) {
		if b.full(class) {
			data = oversized
		}
		b.Transport.Send(to, class, data)
	}
}

// oneWriterPerClass has one queue for all peers, which drops its oldest frames. Its writer gives up on a
// stalled peer after a timeout, so a later frame for another peer does arrive.
func oneWriterPerClass(b *broken) {
	open, stop := context.WithCancel(context.Background())
	b.beforeClose(stop)

	queues := map[transport.Class]chan func(){}
	for _, class := range classes() {
		queue := make(chan func(), 4096)
		queues[class] = queue
		go func() {
			for open.Err() == nil {
				select {
				case write := <-queue:
					write()
				case <-open.Done():
				}
			}
		}()
	}

	var timedOut atomic.Bool
	b.send = func(to string, class transport.Class, data []byte) {
		if len(queues[class]) == cap(queues[class]) {
			select {
			case <-queues[class]:
			default: // the writer has emptied it meanwhile
			}
		}
		queues[class] <- func() {
			b.Transport.Send(to, class, data)
			if b.full(class) && !timedOut.Swap(true) {
				_ = clock.Sleep(open, 10*time.Second, nil)
			}
		}
		runtime.Gosched() // lets the writer keep up while no peer is stalled
	}
}

func oneReader(b *broken) {
	turn := make(chan struct{}, 1)
	b.onFrame = func(from transport.Peer, class transport.Class, data []byte) {
		turn <- struct{}{}
		b.h.HandleFrame(from, class, data)
		<-turn
	}
}

func deafAfterPanic(b *broken) {
	var deaf atomic.Bool
	b.onFrame = func(from transport.Peer, class transport.Class, data []byte) {
		if !deaf.Swap(true) {
			b.h.HandleFrame(from, class, data)
			deaf.Store(false)
		}
	}
}

func detachesFrames(b *broken) {
	b.onFrame = func(from transport.Peer, class transport.Class, data []byte) { go b.h.HandleFrame(from, class, data) }
}

// altersResults passes the result of each call through alter.
func (b *broken) altersResults(alter func([]byte, error) ([]byte, error)) {
	b.call = func(ctx context.Context, to, method string, req []byte) ([]byte, error) {
		return alter(b.Transport.Call(ctx, to, method, req))
	}
}

func callsFailWith(replacement error) func(*broken) {
	return func(b *broken) {
		b.altersResults(func(resp []byte, err error) ([]byte, error) {
			if err != nil {
				return nil, replacement
			}
			return resp, nil
		})
	}
}

func neverReconnects(b *broken) {
	var first error
	b.altersResults(func(resp []byte, err error) ([]byte, error) {
		first = cmp.Or(first, err)
		return resp, first
	})
}

func reusesResponses(b *broken) {
	var buffer []byte
	b.altersResults(func(resp []byte, err error) ([]byte, error) {
		buffer = append(buffer[:0], resp...)
		return buffer, err
	})
}

func mixesResponses(b *broken) {
	var latest atomic.Pointer[[]byte]
	b.altersResults(func(resp []byte, err error) ([]byte, error) {
		latest.Store(&resp)
		<-time.After(time.Millisecond)
		return *latest.Load(), err
	})
}

func reusesRequests(b *broken) {
	b.onCall = func(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
		defer clear(req)
		return b.h.HandleCall(ctx, from, method, req)
	}
}

// retries repeats a call whose error matches kind, or any failed call if kind is nil.
func retries(kind error) func(*broken) {
	return func(b *broken) {
		b.call = func(ctx context.Context, to, method string, req []byte) ([]byte, error) {
			resp, err := b.Transport.Call(ctx, to, method, req)
			if err != nil && (kind == nil || errors.Is(err, kind)) {
				return b.Transport.Call(ctx, to, method, req)
			}
			return resp, err
		}
	}
}

func oneCallAtATime(b *broken) {
	turn := make(chan struct{}, 1)
	b.call = func(ctx context.Context, to, method string, req []byte) ([]byte, error) {
		turn <- struct{}{}
		defer func() { <-turn }()
		return b.Transport.Call(ctx, to, method, req)
	}
}

func defaultTimeout(d time.Duration) func(*broken) {
	return func(b *broken) {
		b.call = func(ctx context.Context, to, method string, req []byte) ([]byte, error) {
			if _, ok := ctx.Deadline(); ok {
				return b.Transport.Call(ctx, to, method, req)
			}
			ctx, cancel := context.WithTimeout(ctx, d)
			defer cancel()
			return b.Transport.Call(ctx, to, method, req)
		}
	}
}

func ignoresContexts(b *broken) {
	b.call = func(_ context.Context, to, method string, req []byte) ([]byte, error) {
		return b.Transport.Call(context.Background(), to, method, req)
	}
	b.open = func(_ context.Context, to, method string) (transport.Stream, error) {
		return b.Transport.OpenStream(context.Background(), to, method)
	}
}

// handlerTimeout gives handlers a context that only its own timeout ends.
func handlerTimeout(d time.Duration) func(*broken) {
	return func(b *broken) {
		b.onCall = func(_ context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
			ctx, cancel := context.WithTimeout(context.Background(), d)
			defer cancel()
			return b.h.HandleCall(ctx, from, method, req)
		}
		b.onStream = func(_ context.Context, from transport.Peer, method string, s transport.Stream) error {
			ctx, cancel := context.WithTimeout(context.Background(), d)
			defer cancel()
			return b.h.HandleStream(ctx, from, method, s)
		}
	}
}

func altersPeer(alter func(*transport.Peer)) func(*broken) {
	return func(b *broken) {
		b.onCall = func(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
			alter(&from)
			return b.h.HandleCall(ctx, from, method, req)
		}
		b.onStream = func(ctx context.Context, from transport.Peer, method string, s transport.Stream) error {
			alter(&from)
			return b.h.HandleStream(ctx, from, method, s)
		}
	}
}

func cannotOpen(b *broken) {
	b.open = func(context.Context, string, string) (transport.Stream, error) { return nil, io.EOF }
}

func readsEndWith(replacement error) func(*broken) {
	return inStreams(func(s *brokenStream) {
		s.read = func(p []byte) (int, error) {
			n, err := s.inner.Read(p)
			if err != nil {
				return n, replacement
			}
			return n, nil
		}
	})
}

func noHalfClose(s *brokenStream)  { s.closeWrite = s.inner.Close }
func ignoresClose(s *brokenStream) { s.close = func() error { return nil } }

func closesOnce(s *brokenStream) {
	var closed atomic.Bool
	s.close = func() error {
		if closed.Swap(true) {
			return errors.New("closed twice")
		}
		return s.inner.Close()
	}
}

func failedWritesBlock(s *brokenStream) {
	s.write = func(p []byte) (int, error) {
		if _, err := s.inner.Write(p); err != nil {
			select {}
		}
		return len(p), nil
	}
}

// writesAtEnd keeps the written slices until CloseWrite.
func writesAtEnd(s *brokenStream) {
	var kept net.Buffers
	s.write = func(p []byte) (int, error) {
		kept = append(kept, p)
		return len(p), nil
	}
	s.closeWrite = func() error {
		_, err := kept.WriteTo(s.inner)
		return errors.Join(err, s.inner.CloseWrite())
	}
}

// retainsWrites applies writesAtEnd to the opener's end only.
func retainsWrites(b *broken) {
	handler := b.onStream
	inStreams(writesAtEnd)(b)
	b.onStream = handler
}

func altersIdentity(alter func(*transport.Identity)) func(*broken) {
	return func(b *broken) {
		b.start = func(id transport.Identity) error {
			alter(&id)
			return b.Transport.Start(id, b)
		}
		b.setIdentity = func(id transport.Identity) {
			alter(&id)
			b.Transport.SetIdentity(id)
		}
	}
}

func keepsIdentity(b *broken) { b.setIdentity = func(transport.Identity) {} }
func countsNothing(b *broken) { b.stats = func() transport.Stats { return transport.Stats{} } }
func leaksAGoroutine(*broken) { go func() { select {} }() }

func startsTwice(b *broken) {
	b.start = func(id transport.Identity) error {
		_ = b.Transport.Start(id, b)
		return id.Validate()
	}
}

func sharesCounters() func(*broken) {
	var first transport.Transport
	return func(b *broken) {
		first = cmp.Or(first, b.Transport)
		b.stats = first.Stats
	}
}

func (b *broken) beforeClose(f func()) {
	b.close = func() error {
		f()
		return b.Transport.Close()
	}
}

func forgetsCounters(b *broken) { b.beforeClose(func() { countsNothing(b) }) }
func slowClose(b *broken)       { b.beforeClose(func() { <-time.After(5 * time.Second) }) }

func panicsAtSecondClose(b *broken) {
	closed := make(chan struct{})
	b.beforeClose(func() { close(closed) })
}

func detachesClose(b *broken) {
	b.close = func() error {
		go b.Transport.Close()
		return nil
	}
}
