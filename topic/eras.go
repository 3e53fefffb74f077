package topic

import (
	"context"

	"github.com/stelelog/stele/internal/engine/era"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
)

// featureEras asks a partition's leader where restores and forced recoveries began to reuse its offsets. The request is
// empty, and the response is an era.Table.
const featureEras ext.ID = 252

func (h extHost) Eras(ctx context.Context, p ext.Partition) (era.Table, error) {
	if err := h.m.cfg.Meta.Require(since.LastingMarks); err != nil {
		return nil, err
	}

	response, err := h.Call(ctx, ext.Request{To: p, Feature: featureEras, Idempotent: true})
	if err != nil {
		return nil, request.ReadError(err)
	}
	return era.Decode(response)
}

func (m *Manager) serveEras(ctx context.Context, r *replica) ([]byte, error) {
	l, err := m.leaderWithoutServer(r, ext.Holds, since.LastingMarks)
	if err != nil {
		return nil, err
	}

	// Callers keep the result, and a deposed leader may have missed the end of a restore.
	if err := l.Barrier(ctx); err != nil {
		return nil, err
	}

	table, err := l.Eras()
	return table.Append(nil), err
}

func (l *extLeader) Eras() (era.Table, error) {
	table, err := l.replica.part.Eras(ext.EpochOf(l.term))
	if err != nil { // the log was trimmed during the search, or it awaits repair
		return nil, raftlog.Retry(wire.WithoutOutcome(err))
	}
	return table, nil
}
