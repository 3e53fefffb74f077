package transporttest

import (
	"context"
	"errors"
	"io"

	"github.com/stelelog/stele/transport"
)

// watch returns net with all its transports watched.
func (c *check) watch(net Network) Network {
	inner := net
	net.New = func() transport.Transport { return watched{inner.New(), c} }
	net.Again = func(addr string) transport.Transport { return watched{inner.Again(addr), c} }
	return net
}

// watched records which methods are in progress, and checks the rules that hold for every result.
type watched struct {
	inner transport.Transport
	t     *check
}

func (w watched) Start(id transport.Identity, h transport.Handler) error {
	defer w.t.enter("Start")()
	return w.inner.Start(id, h)
}

func (w watched) SetIdentity(id transport.Identity) {
	defer w.t.enter("SetIdentity")()
	w.inner.SetIdentity(id)
}

func (w watched) Addr() string {
	defer w.t.enter("Addr")()
	return w.inner.Addr()
}

func (w watched) Send(to string, class transport.Class, frame []byte) {
	defer w.t.enter("Send")()
	w.inner.Send(to, class, frame)
}

func (w watched) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	defer w.t.enter("Call")()
	resp, err := w.inner.Call(ctx, to, method, req)

	_, remote := errors.AsType[*transport.RemoteError](err)
	classified := remote || errors.Is(err, transport.ErrUnreachable) || errors.Is(err, transport.ErrInterrupted)
	if err != nil && !classified {
		w.t.Errorf("Call returned %q, which is not ErrUnreachable, ErrInterrupted or a *RemoteError", err)
	}
	return resp, err
}

func (w watched) OpenStream(ctx context.Context, to, method string) (transport.Stream, error) {
	defer w.t.enter("OpenStream")()
	s, err := w.inner.OpenStream(ctx, to, method)
	if err == nil {
		return watchedStream{s, w.t}, nil
	}

	if !errors.Is(err, transport.ErrUnreachable) {
		w.t.Errorf("OpenStream returned %q, which does not match ErrUnreachable", err)
	}
	return nil, err
}

func (w watched) Stats() transport.Stats {
	defer w.t.enter("Stats")()
	return w.inner.Stats()
}

func (w watched) Close() error {
	defer w.t.enter("Close")()
	return w.inner.Close()
}

type watchedStream struct {
	inner transport.Stream
	t     *check
}

func (w watchedStream) Read(p []byte) (int, error) {
	defer w.t.enter("Stream.Read")()
	n, err := w.inner.Read(p)
	if n == 0 && err == nil && len(p) > 0 {
		w.t.Errorf("Stream.Read returned neither a byte nor an error")
		return 0, io.ErrNoProgress
	}
	return n, err
}

func (w watchedStream) Write(p []byte) (int, error) {
	defer w.t.enter("Stream.Write")()
	return w.inner.Write(p)
}

func (w watchedStream) CloseWrite() error {
	defer w.t.enter("Stream.CloseWrite")()
	return w.inner.CloseWrite()
}

func (w watchedStream) Close() error {
	defer w.t.enter("Stream.Close")()
	return w.inner.Close()
}
