// Package logcopy gives a new or lagging replica a copy of another replica's log.
package logcopy

import (
	"context"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Service copies logs between nodes. Repairs share its rate limits and counters.
type Service struct {
	Env     *local.Env
	In, Out *clock.Pacer
	Buffers *local.Buffers
	// CheckSnapshot validates a state snapshot and returns the index it was taken at.
	CheckSnapshot func(data []byte, i storage.Incarnation) (storage.Index, error)

	FilledIn, FilledOut atomic.Uint64 // bytes

	histories copyHistories // of the copies to this node
	sending   sync.Map      // the receiver's storage.ReplicaID to the *credit of each copy from this node
}

// SendFill sends the log of r in response to q.
func (svc *Service) SendFill(ctx context.Context, r *local.Replica, q wire.FillRequest, w io.Writer) error {
	cut, err := cutOf(ctx, r, q)
	if err != nil {
		return err
	}
	var state []byte
	if cut.Aux != 0 {
		// Read the snapshot before sending the log: a newer one may replace it during the transfer.
		if state, err = r.Group.Log().ReadAux(cut.Aux); err != nil {
			return raftlog.Retry(fmt.Errorf("topic: producer state of %v: %w", r.Address, err))
		}
	}

	extra := new(credit)
	svc.sending.Store(q.Replica, extra)
	defer svc.sending.CompareAndDelete(q.Replica, extra) // a later stream may have taken its place

	w = pacedWriter{ctx, svc.Out, extra, w}
	if err := wire.WriteFill(w, wire.FillIsCut, cut.Encode()); err != nil {
		return err
	}
	if err := svc.sendFrames(r, &cut, w); err != nil {
		return err
	}
	for len(state) > 0 {
		part := state[:min(len(state), svc.Chunk())]
		state = state[len(part):]
		if err := wire.WriteFill(w, wire.FillState, part); err != nil {
			return err
		}
	}
	return wire.WriteFill(w, wire.FillEnd, nil)
}

// cutOf describes the part of r's log to send: the applied entries, and the raft configuration as
// of the last one. It refuses a requester outside that configuration: a new replica would reject
// such a log, and a removed one must not return.
func cutOf(ctx context.Context, r *local.Replica, q wire.FillRequest) (wire.FillCut, error) {
	start := r.Group.Log().Start() // read before the state, since the start only rises
	st, err := r.Group.State(ctx)
	if err != nil {
		return wire.FillCut{}, err
	}
	if !local.ListsReplica(&st.Conf, q.Replica) {
		return wire.FillCut{}, raftlog.Retry(fmt.Errorf("topic: log copy for %v: it is not in the configuration as of entry %d",
			q.Replica, st.Log.LastIndex))
	}

	first := max(q.Next, start.Index+1)
	if first > st.Log.LastIndex+1 {
		return wire.FillCut{}, raftlog.Retry(fmt.Errorf("topic: log copy for %v: it has entries up to %d, but the local log ends at %d",
			q.Replica, first-1, st.Log.LastIndex))
	}

	return wire.FillCut{
		Replica: r.ID,
		Term:    st.Hard.Term,
		Start:   start,
		Last:    st.Log.LastIndex,
		LastIn:  st.Log.LastTerm,
		Next:    st.Log.NextOffset,
		Aux:     st.Log.AuxIndex,
		First:   first,
		Conf:    st.Conf,
	}, nil
}

// sendFrames sends the encoded entries from cut.First to cut.Last, without locking the log.
func (svc *Service) sendFrames(r *local.Replica, cut *wire.FillCut, w io.Writer) error {
	buf := svc.Buffers.Get()
	defer svc.Buffers.Put(buf)
	log := r.Group.Log()
	for at := cut.First; at <= cut.Last; {
		frames, next, err := log.Frames(at, cut.Last+1, svc.Chunk(), buf.Bytes[:0])
		buf.Bytes = frames
		if err != nil {
			return raftlog.Retry(fmt.Errorf("topic: entry %d of %v: %w", at, r.Address, err))
		}

		if err := wire.WriteFill(w, wire.FillFrames, frames); err != nil {
			return err
		}
		svc.FilledOut.Add(uint64(len(frames)))
		at = next
	}
	return nil
}
