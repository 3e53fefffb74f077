package rig

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// Isolate disconnects or reconnects a node.
func (c *Cluster) Isolate(id raftlog.NodeID, cut bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cut[id] = cut
}

// Mute drops the raft frames from one node to another, in place of the last such pair. Calls still pass.
func (c *Cluster) Mute(from, to raftlog.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.muted = [2]raftlog.NodeID{from, to}
}

// SetLoss sets the probability of dropping a request, and again its response.
func (c *Cluster) SetLoss(p float64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.loss = p
}

// OnCall makes f see every incoming request. It rejects one by returning an error.
func (c *Cluster) OnCall(f func(from, to raftlog.NodeID, method string) error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.incoming = f
}

func (c *Cluster) connected(a, b raftlog.NodeID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.cut[a] && !c.cut[b]
}

func (c *Cluster) mutes(from, to raftlog.NodeID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.muted == [2]raftlog.NodeID{from, to}
}

func (c *Cluster) loses() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rng.Float64() < c.loss
}

// Send implements raftlog.Sender.
func (n *Node) Send(to raftlog.NodeID, _ uint8, frame []byte) {
	time.AfterFunc(time.Millisecond, func() {
		target := n.Cluster.Node(to)
		if target != nil && n.Cluster.Node(n.ID) == n && n.Cluster.connected(n.ID, to) && !n.Cluster.mutes(n.ID, to) {
			target.Host.HandleFrame(n.ID, frame)
		}
	})
}

// Call implements topic.Caller.
func (n *Node) Call(ctx context.Context, to raftlog.NodeID, method string, request []byte) ([]byte, error) {
	c := n.Cluster
	networkDelay(ctx)
	target := c.Node(to)
	if target == nil {
		return nil, raftlog.Retry(errors.New("it cannot be reached"))
	}
	if !c.connected(n.ID, to) || c.loses() {
		<-ctx.Done()
		return nil, raftlog.UnknownCause(ctx)
	}

	c.mu.Lock()
	intercept := c.incoming
	c.mu.Unlock()
	if intercept != nil {
		if err := intercept(n.ID, to, method); err != nil {
			return nil, err
		}
	}

	var response []byte
	var err error
	if strings.HasPrefix(method, "topic.") {
		response, err = target.Topics.HandleCall(ctx, n.ID, method, request)
	} else {
		response, err = target.Meta.HandleCall(ctx, n.ID, method, request)
	}

	// The request has been handled, but its response can still be lost.
	if c.Node(to) != target {
		return nil, raftlog.Unknown(errors.New("the connection broke"))
	}
	if !c.connected(n.ID, to) || c.loses() {
		<-ctx.Done()
		return nil, raftlog.UnknownCause(ctx)
	}
	networkDelay(ctx)
	if ctx.Err() != nil {
		return nil, raftlog.UnknownCause(ctx)
	}
	return response, err
}

// networkDelay waits for one network hop.
func networkDelay(ctx context.Context) {
	timer := time.NewTimer(time.Millisecond)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}

// OnFlow installs an observer of stream data.
func (c *Cluster) OnFlow(f func(to, from raftlog.NodeID, b []byte) error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.flow = f
}

// pipe is one end of a stream between two nodes. It breaks when either stops, and stalls when
// either is cut off.
type pipe struct {
	r      *io.PipeReader
	w      *io.PipeWriter
	out    io.Writer // w, possibly wrapped
	cut    func() bool
	onRead func(b []byte) error // sees, and may change, what is read here
}

func (p *pipe) Read(b []byte) (int, error) {
	n, err := p.r.Read(b)
	for p.cut() {
		Pass(100 * time.Millisecond)
	}
	if err == nil && p.onRead != nil {
		if err := p.onRead(b[:n]); err != nil {
			return 0, err
		}
	}
	return n, err
}

func (p *pipe) Write(b []byte) (int, error) { return p.out.Write(b) }

func (p *pipe) CloseWrite() error { return p.w.Close() }

func (p *pipe) Close() error {
	p.r.CloseWithError(io.ErrClosedPipe)
	return p.w.CloseWithError(errors.New("the stream broke"))
}

// OnStream wraps the response writers of future streams.
func (c *Cluster) OnStream(f func(from, to raftlog.NodeID, w io.Writer) io.Writer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wrapStream = f
}

// stream is a pair of pipes that breaks with either of its nodes.
type stream struct {
	from, to raftlog.NodeID
	broken   func()
}

// breakStreams breaks the streams of nodes that stop.
func (c *Cluster) breakStreams(ids []raftlog.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.streams = slices.DeleteFunc(c.streams, func(s stream) bool {
		gone := slices.Contains(ids, s.from) || slices.Contains(ids, s.to)
		if gone {
			s.broken()
		}
		return gone
	})
}

// OpenStream implements topic.Streamer.
func (n *Node) OpenStream(ctx context.Context, to raftlog.NodeID, method string) (topic.Stream, error) {
	c := n.Cluster
	networkDelay(ctx)
	target := c.Node(to)
	if target == nil || !c.connected(n.ID, to) {
		return nil, raftlog.Retry(errors.New("it cannot be reached"))
	}

	var here, there pipe
	here.r, there.w = io.Pipe()
	there.r, here.w = io.Pipe()
	here.out = here.w
	there.out = there.w
	c.mu.Lock()
	if c.wrapStream != nil {
		there.out = c.wrapStream(to, n.ID, there.w)
	}
	c.mu.Unlock()

	ctx, cancel := context.WithCancel(ctx)
	gone := func() bool { return c.Node(to) != target || c.Node(n.ID) != n }
	cut := func() bool { return !c.connected(n.ID, to) && ctx.Err() == nil && !gone() }
	here.cut = cut
	there.cut = cut

	here.onRead = func(b []byte) error {
		if gone() {
			return errors.New("the stream broke")
		}
		c.mu.Lock()
		meet := c.flow
		c.mu.Unlock()
		if meet != nil {
			return meet(n.ID, to, b)
		}
		return nil
	}

	c.mu.Lock()
	c.streams = append(c.streams, stream{n.ID, to, cancel})
	c.mu.Unlock()
	context.AfterFunc(ctx, func() { here.Close(); there.Close() })

	go func() {
		defer cancel()
		defer there.Close()
		_ = target.Topics.HandleStream(ctx, n.ID, method, &there)
		_, _ = io.Copy(io.Discard, there.r) // until the other end is done
	}()
	return &here, nil
}
