package logcopy

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Rate limits and timeouts apply to the bytes of a stream, not to its messages. A message holds at
// least one whole batch, which can take minutes at a low rate.

var errSenderSilent = errors.New("topic: the sender of a log copy stopped responding")

// piece returns how many bytes a stream transfers before the other streams of p get their turn.
func piece(p *clock.Pacer) int { return int(min(p.Rate/8, 2*wire.FillChunk)) }

// Chunk returns the size to aim for in a message. An interrupted copy repeats its last message, and
// older releases wait only FillSilence for a whole one.
func (svc *Service) Chunk() int { return int(min(svc.Out.Rate, wire.FillChunk)) }

// Paced returns a writer to w that keeps to the node's rate limit, until ctx ends.
func (svc *Service) Paced(ctx context.Context, w io.Writer) io.Writer {
	return pacedWriter{ctx, svc.Out, nil, w}
}

type pacedWriter struct {
	ctx   context.Context
	pacer *clock.Pacer
	extra *credit // may be nil
	to    io.Writer
}

func (w pacedWriter) Write(b []byte) (written int, err error) {
	for part := range slices.Chunk(b, piece(w.pacer)) {
		if err := pace(w.ctx, w.pacer, w.extra, len(part)); err != nil {
			return written, raftlog.Retry(err)
		}

		n, err := w.to.Write(part)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// Request sends q on a new stream and passes the response to read, within the node's rate limit. It
// fails if no byte arrives for the duration of silence.
func (svc *Service) Request(
	ctx context.Context,
	node storage.NodeID,
	method string,
	q wire.FillRequest,
	silence time.Duration,
	read func(io.Reader) error,
) error {
	return svc.request(ctx, node, method, q, silence, nil, read)
}

// request is Request, but may exceed the rate limit by what extra covers.
func (svc *Service) request(
	ctx context.Context,
	node storage.NodeID,
	method string,
	q wire.FillRequest,
	silence time.Duration,
	extra *credit,
	read func(io.Reader) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.NewTimer(silence)
	defer watchdog.Stop()
	defer watch(ctx, watchdog.C, func() { cancel(errSenderSilent) })()

	s, err := svc.Env.Peers.OpenStream(ctx, node, method)
	if err != nil {
		return err
	}
	defer s.Close()
	if _, err := s.Write(q.Encode()); err != nil {
		return err
	}

	return read(readerFunc(func(b []byte) (int, error) {
		watchdog.Reset(silence)
		n, err := s.Read(b[:min(len(b), piece(svc.In))])
		watchdog.Stop() // the sender is not to blame for this node's rate limit or disk

		if err == nil {
			err = pace(ctx, svc.In, extra, n)
		}
		if err != nil && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return n, err
	}))
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

// watch calls f if the timer fires before ctx ends. The returned function stops the watch and
// waits for it.
func watch(ctx context.Context, timer <-chan time.Time, f func()) (wait func()) {
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		select {
		case <-timer:
			f()
		case <-ctx.Done():
		}
	}()
	return func() { cancel(); <-ended }
}
