package topic

import (
	"context"
	"fmt"
	"io"

	"go.uber.org/zap"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/local"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
)

// Stream is a pair of byte pipes between two nodes. One goroutine may read and
// another write at the same time. A Read returns io.EOF only when the other end
// has said that it is at its end; Close may lose what was written.
type Stream interface {
	io.Reader
	io.Writer
	CloseWrite() error
	io.Closer
}

// Streamer opens streams to the managers of other nodes, where they arrive at
// HandleStream. ctx bounds the life of the stream, not only its opening.
type Streamer interface {
	OpenStream(ctx context.Context, to raftlog.NodeID, method string) (Stream, error)
}

// fillsServed is how many replicas of other nodes are filled from here at a
// time.
const fillsServed = 8

// HandleStream serves a stream of another node's manager ("topic.fill",
// "topic.frames", "topic.aside"), until it is done or ctx ends. What went wrong is in
// the stream; an error means that the stream itself was wrong (Refused) or broke. The
// caller closes the stream.
func (m *Manager) HandleStream(ctx context.Context, from raftlog.NodeID, method string, s Stream) error {
	send := map[string]func(context.Context, *local.Replica, wire.FillRequest, io.Writer) error{
		wire.MethodFill: m.bootstrap.SendFill, wire.MethodFrames: m.repairer.SendRange, wire.MethodAside: m.repairer.SendAside,
	}[method]
	switch {
	case send == nil:
		return &metastore.UnsupportedError{Call: method}
	case ctx == nil:
		return fmt.Errorf("stream of %v: %w", from, ErrNoContext)
	}
	ctx, cancel := request.Bind(ctx, m.life)
	defer cancel()
	req := make([]byte, wire.FillRequestSize)
	if _, err := io.ReadFull(s, req); err != nil {
		return raftlog.Retry(fmt.Errorf("topic: fill of %v: %w", from, err))
	}
	q, err := wire.DecodeFillRequest(req)
	if err != nil {
		return fmt.Errorf("stream of %v: %w", from, err)
	}
	r, done, err := m.filler(from, method, q)
	if err == nil {
		err = send(ctx, r, q, s)
		done()
	}
	if err != nil {
		m.cfg.Logger.Debug("a replica elsewhere was not filled from here",
			zap.Stringer("other", from), zap.Stringer("replica", q.Replica), zap.Error(err))
		if err := wire.WriteFill(s, wire.FillRefused, request.EncodeError(err)); err != nil {
			return raftlog.Retry(err)
		}
	}
	return s.CloseWrite()
}

// filler returns the replica that another node's is filled from, or repaired, if it
// is one of the same group. done is called when nothing is sent any more.
func (m *Manager) filler(from raftlog.NodeID, method string, q wire.FillRequest) (r *local.Replica, done func(), err error) {
	select {
	case m.filling <- struct{}{}:
	default:
		return nil, nil, raftlog.Retry(fmt.Errorf("%w: %d replicas are being filled from here", ErrOverloaded, fillsServed))
	}
	done = func() { <-m.filling }
	if q.Group == raftlog.MetadataGroup && method == wire.MethodFrames {
		if r = m.repairer.Metadata(); r == nil {
			err = ErrNoReplica
		}
	} else {
		var open *replica
		if open, err = m.serving(q.Address); err == nil {
			r = &open.Replica
		}
	}
	if err == nil {
		err = gives(r, from, q)
	}
	if err != nil {
		done()
		return nil, nil, err
	}
	return r, done, nil
}

// gives reports why a replica gives nothing to another node's; nil: it does.
func gives(r *local.Replica, from raftlog.NodeID, q wire.FillRequest) error {
	place := r.Where()
	switch {
	case r.Ending.Load():
		return ErrTopicDeleted
	case place.Group != q.Group:
		return wire.Malformed("fill of %v, the partition's group is %v", q.Group, place.Group)
	case local.NodeOf(place, q.Replica) != from:
		return raftlog.Retry(fmt.Errorf("topic: fill %v: no assignment known here says that it is on %v", q.Replica, from))
	}
	return nil
}
