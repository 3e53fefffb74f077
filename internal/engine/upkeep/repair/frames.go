package repair

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/upkeep/logcopy"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// SendRange serves another replica's request for log frames to repair its own.
func (rp *Repairer) SendRange(ctx context.Context, r *local.Replica, q wire.FillRequest, w io.Writer) error {
	buf := rp.Transfer.Buffers.Get()
	defer rp.Transfer.Buffers.Put(buf)
	log := r.Group.Log()

	var frames []byte
	var err error
	for _, most := range [...]int{rp.Transfer.Chunk(), 1} { // later frames may be corrupt here too
		frames, _, err = log.Frames(q.Next, log.Position().LastIndex+1, most, buf.Bytes[:0])
		buf.Bytes = frames
		if !errors.As(err, new(*storage.DamageError)) {
			break
		}
	}

	switch {
	case errors.Is(err, storage.ErrCompacted):
		return fmt.Errorf("topic: entry %d of %v: %w", q.Next, r.Address, wire.ErrTrimmed)
	case err != nil:
		return raftlog.Retry(fmt.Errorf("topic: entry %d of %v: %w", q.Next, r.Address, err))
	case len(frames) == 0:
		return raftlog.Retry(fmt.Errorf("topic: entry %d of %v: %w", q.Next, r.Address, storage.ErrBeyond))
	}

	rp.Transfer.FilledOut.Add(uint64(len(frames)))
	return wire.WriteFill(rp.Transfer.Paced(ctx, w), wire.FillFrames, frames)
}

// Target is a local replica to repair.
type Target struct {
	wire.Address
	Group   storage.GroupID
	Replica storage.ReplicaID
	Others  []raftlog.NodeID // nodes that may have the data, most likely first
	agreed  bool             // Others are known to agree with a majority
}

// repair replaces the corrupt frames at v's position from other replicas, and returns the bytes
// written. It returns storage.ErrCompacted if they were trimmed.
func (rp *Repairer) repair(ctx context.Context, p Target, log *storage.Log, v *storage.Verifier) (int64, error) {
	var frames []byte
	if v.Next() <= log.Position().LastIndex { // otherwise only excess bytes are truncated
		var err error
		if frames, err = rp.agreedFrames(ctx, p, v); err != nil {
			return 0, err
		}
	}
	if err := v.Repair(frames); err != nil {
		return 0, err
	}
	rp.Repaired.Add(uint64(len(frames)))
	return int64(len(frames)), nil
}

// agreedFrames fetches the frames at v's position on which two other replicas agree, or from the
// only one that can supply them. Valid checksums do not prove that frames are right, and copying
// one wrong replica would give it a majority when segment digests are compared.
func (rp *Repairer) agreedFrames(ctx context.Context, p Target, v *storage.Verifier) ([]byte, error) {
	var responses [][]byte
	last := error(wire.ErrNoReplica)
	for _, node := range p.Others {
		frames, err := rp.framesFrom(ctx, node, p, v.Next())
		if err == nil {
			err = v.Fits(frames)
		}
		if err != nil {
			last = preferFinal(last, err)
			continue
		}

		if p.agreed {
			return frames, nil
		}

		for _, other := range responses {
			// Responses end at frame boundaries, but may differ in length.
			if n := min(len(frames), len(other)); bytes.Equal(frames[:n], other[:n]) {
				return frames[:n], nil
			}
		}
		responses = append(responses, frames)
	}

	switch len(responses) {
	case 0:
		return nil, last
	case 1:
		return responses[0], nil
	}
	return nil, fmt.Errorf("topic: entry %d of %v: %d other replicas all disagree; manual inspection needed",
		v.Next(), p.Address, len(responses))
}

// preferFinal returns the later of two errors, unless the earlier one makes retrying pointless.
func preferFinal(earlier, later error) error {
	if errors.Is(earlier, wire.ErrTrimmed) {
		return earlier
	}
	return later
}

// framesFrom fetches frames from another node, starting at index next.
func (rp *Repairer) framesFrom(ctx context.Context, node raftlog.NodeID, p Target, next storage.Index) (frames []byte, err error) {
	err = rp.request(ctx, node, wire.MethodFrames, p, next, logcopy.FillSilence, func(s io.Reader) error {
		kind, body, err := wire.ReadFill(s, nil)
		switch {
		case err != nil:
			return err
		case kind == wire.FillRefused:
			return rp.Env.Peers.StreamError(body)
		case kind != wire.FillFrames:
			return wire.Malformed("message of kind %d instead of frames", kind)
		}
		frames = body
		return nil
	})
	if err != nil {
		return nil, err
	}

	rp.Transfer.FilledIn.Add(uint64(len(frames)))
	return frames, nil
}

// request is logcopy.Service.Request for the log of p.
func (rp *Repairer) request(
	ctx context.Context,
	node raftlog.NodeID,
	method string,
	p Target,
	next storage.Index,
	silence time.Duration,
	read func(io.Reader) error,
) error {
	q := wire.FillRequest{Address: p.Address, Group: p.Group, Replica: p.Replica, Next: next}
	return rp.Transfer.Request(ctx, node, method, q, silence, read)
}
