package repair

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/bootstrap"
	"github.com/stelelog/stele/topic/internal/local"
	"github.com/stelelog/stele/topic/internal/wire"
)

// SendRange answers a question for frames.
func (rp *Repairer) SendRange(ctx context.Context, r *local.Replica, q wire.FillRequest, w io.Writer) error {
	buf := rp.Transfer.Buffers.Get()
	defer rp.Transfer.Buffers.Put(buf)
	log := r.Group.Log()
	var frames []byte
	var err error
	for _, most := range [...]int{wire.FillChunk, 1} { // some of what follows the first may be damaged here
		frames, _, err = log.Frames(q.Next, log.Position().LastIndex+1, most, buf.Bytes[:0])
		if buf.Bytes = frames; !errors.As(err, new(*storage.DamageError)) {
			break
		}
	}
	switch {
	case errors.Is(err, storage.ErrCompacted):
		return fmt.Errorf("topic: entry %d of %v: %w", q.Next, r.Address, wire.ErrLetGo)
	case err != nil:
		return raftlog.Retry(fmt.Errorf("topic: entry %d of %v: %w", q.Next, r.Address, err))
	case len(frames) == 0:
		return raftlog.Retry(fmt.Errorf("topic: entry %d of %v: %w", q.Next, r.Address, storage.ErrBeyond))
	}
	if err := rp.Transfer.Out.Take(ctx, len(frames)); err != nil {
		return raftlog.Retry(err)
	}
	rp.Transfer.FilledOut.Add(uint64(len(frames)))
	return wire.WriteFill(w, wire.FillFrames, frames)
}

// Target is a replica of this node of whose log some is damaged.
type Target struct {
	wire.Address
	Group   storage.GroupID
	Replica storage.ReplicaID
	Others  []raftlog.NodeID // that may have what is missing, the likeliest first
	agreed  bool             // a majority has what any of the others has
}

// repair gets what is damaged at a verifier's place from other replicas. It returns
// how many bytes were written. storage.ErrCompacted: it is not of the log any more.
func (rp *Repairer) repair(ctx context.Context, p Target, log *storage.Log, v *storage.Verifier) (int64, error) {
	var frames []byte
	if v.Next() <= log.Position().LastIndex { // else what is there too much is cut
		var err error
		if frames, err = rp.vouched(ctx, p, v); err != nil {
			return 0, err
		}
	}
	if err := v.Repair(frames); err != nil {
		return 0, err
	}
	rp.Repaired.Add(uint64(len(frames)))
	return int64(len(frames)), nil
}

// vouched gets the frames at a verifier's place that two other replicas have, or the
// only one that can be asked and has them. One of them alone is not believed where
// there is a second: that its frames are whole does not say that they are right, and
// with this replica's it would be a majority for the audit.
func (rp *Repairer) vouched(ctx context.Context, p Target, v *storage.Verifier) ([]byte, error) {
	var answers [][]byte
	last := error(wire.ErrNoReplica)
	for _, node := range p.Others {
		frames, err := rp.framesFrom(ctx, node, p, v.Next())
		if err == nil {
			err = v.Fits(frames)
		}
		if err != nil {
			last = weightier(last, err)
			continue
		}
		if p.agreed {
			return frames, nil
		}
		for _, other := range answers {
			// Each ends behind a frame, where its sender's damage begins or enough was sent.
			if n := min(len(frames), len(other)); bytes.Equal(frames[:n], other[:n]) {
				return frames[:n], nil
			}
		}
		answers = append(answers, frames)
	}
	switch len(answers) {
	case 0:
		return nil, last
	case 1:
		return answers[0], nil
	}
	return nil, fmt.Errorf("topic: entry %d of %v: %d other replicas have it, each something else: a person has to look", v.Next(), p.Address, len(answers))
}

// weightier returns which of two refusals counts: the later one, unless the earlier one
// says that it is of no use to ask again.
func weightier(earlier, later error) error {
	if errors.Is(earlier, wire.ErrLetGo) {
		return earlier
	}
	return later
}

// framesFrom gets frames of a replica's log, from an entry on, from another node.
func (rp *Repairer) framesFrom(ctx context.Context, node raftlog.NodeID, p Target, next storage.Index) (frames []byte, err error) {
	err = rp.ask(ctx, node, wire.MethodFrames, p, next, bootstrap.FillSilence, func(s io.Reader) error {
		kind, body, err := wire.ReadFill(s, nil)
		switch {
		case err != nil:
			return err
		case kind == wire.FillRefused:
			return rp.Env.Peers.StreamError(body)
		case kind != wire.FillFrames:
			return wire.Malformed("frames as a message of kind %d", kind)
		}
		frames = body
		return nil
	})
	if err != nil {
		return nil, err
	}
	rp.Transfer.FilledIn.Add(uint64(len(frames)))
	return frames, rp.Transfer.In.Take(ctx, len(frames))
}

// ask opens a stream to a node that may have what a replica's log is missing, and has
// the answer read, for no longer than limit.
func (rp *Repairer) ask(ctx context.Context, node raftlog.NodeID, method string, p Target, next storage.Index, limit time.Duration, read func(io.Reader) error) error {
	ctx, cancel := clock.WithTimeout(ctx, rp.Env.Clock, limit)
	defer cancel()
	s, err := rp.Env.Peers.OpenStream(ctx, node, method)
	if err != nil {
		return err
	}
	defer s.Close()
	q := wire.FillRequest{Address: p.Address, Group: p.Group, Replica: p.Replica, Next: next}
	if _, err := s.Write(q.Encode()); err != nil {
		return err
	}
	if err := read(s); err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return err
	}
	return nil
}
