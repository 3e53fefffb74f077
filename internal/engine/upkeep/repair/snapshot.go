package repair

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/upkeep/logcopy"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A state snapshot is a function of the entries up to its index. A corrupt or missing one is
// rebuilt from an older snapshot or from the start of the log. Failing that it is fetched from
// other replicas, which take snapshots at the same indexes.

// SendSnapshot serves a request for a state snapshot.
func (rp *Repairer) SendSnapshot(ctx context.Context, r *local.Replica, q wire.FillRequest, w io.Writer) error {
	data, err := r.Group.Log().ReadAux(q.Next)
	if err != nil && q.Next < r.Group.Log().Position().AuxIndex {
		return fmt.Errorf("topic: producer state of %v at entry %d: %w", r.Address, q.Next, wire.ErrTrimmed)
	}
	if err != nil {
		return raftlog.Retry(fmt.Errorf("topic: producer state of %v at entry %d: %w", r.Address, q.Next, err))
	}

	for part := range slices.Chunk(data, wire.FillChunk) {
		if err := wire.WriteFill(rp.Transfer.Paced(ctx, w), wire.FillState, part); err != nil {
			return err
		}
		rp.Transfer.FilledOut.Add(uint64(len(part)))
	}
	return wire.WriteFill(w, wire.FillEnd, nil)
}

// repairSnapshot replaces a log's newest snapshot if it is corrupt, and returns the bytes
// written.
func (rp *Repairer) repairSnapshot(ctx context.Context, p Target, log *storage.Log) (int64, error) {
	at := log.Position()
	if at.AuxIndex == 0 {
		return 0, nil
	}

	_, damage := log.ReadAux(at.AuxIndex)
	if !errors.As(damage, new(*storage.DamageError)) {
		return 0, damage
	}

	// The local log is tried first, because it needs no other replica.
	data, err := rp.RebuildSnapshot(log, at, p.Incarnation)
	if err != nil {
		var e error
		if data, e = rp.fetchSnapshot(ctx, p, at.AuxIndex); e != nil {
			return 0, fmt.Errorf("%w; rebuilding it from the log failed (%w), and so did fetching it from another replica: %w", damage, err, e)
		}
	}

	if err := log.RewriteAux(at.AuxIndex, data); err != nil {
		return 0, err
	}
	rp.Repaired.Add(uint64(len(data)))
	return int64(len(data)), nil
}

// fetchSnapshot fetches a snapshot on which two other replicas agree, or from the only one that
// can supply it; see agreedFrames.
func (rp *Repairer) fetchSnapshot(ctx context.Context, p Target, i storage.Index) ([]byte, error) {
	var response []byte
	last := error(wire.ErrNoReplica)
	for _, node := range p.Others {
		var data []byte
		err := rp.request(ctx, node, wire.MethodAside, p, i, logcopy.FillSilence, func(s io.Reader) error {
			return rp.readSnapshot(s, &data)
		})
		var index storage.Index
		if err == nil {
			index, err = rp.Transfer.CheckSnapshot(data, p.Incarnation)
		}

		switch {
		case err != nil:
			last = preferFinal(last, err)
		case index != i:
			last = wire.Malformed("state snapshot has index %d, want %d", index, i)
		case response == nil:
			response = data
		case bytes.Equal(response, data):
			return data, nil
		default:
			return nil, fmt.Errorf("topic: producer state of %v at entry %d: two other replicas disagree; manual inspection needed", p.Address, i)
		}
	}

	if response == nil {
		return nil, last
	}
	return response, nil
}

func (rp *Repairer) readSnapshot(s io.Reader, data *[]byte) error {
	for {
		kind, body, err := wire.ReadFill(s, nil)
		switch {
		case err != nil:
			return err
		case kind == wire.FillRefused:
			return rp.Env.Peers.StreamError(body)
		case kind == wire.FillEnd:
			return nil
		case kind != wire.FillState || len(*data)+len(body) > storage.MaxAux:
			return wire.Malformed("after %d bytes of a state snapshot, message of kind %d and %d bytes", len(*data), kind, len(body))
		}
		*data = append(*data, body...)
		rp.Transfer.FilledIn.Add(uint64(len(body)))
	}
}
