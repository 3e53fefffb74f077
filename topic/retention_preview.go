package topic

import (
	"context"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/compact"
	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/engine/upkeep/retention"
	"github.com/stelelog/stele/storage"
)

// What retention removes depends on a partition's segments and holds, which only its replicas know. These
// requests let an operator see it beforehand. They change nothing, and wake no partition.

// firstKept implements access.Topics.FirstKept.
func (h extHost) firstKept(ctx context.Context, p ext.Partition, limit int64) (storage.Offset, error) {
	return h.m.requestCleanup(ctx, address{Incarnation: p.Incarnation, Partition: p.Index}, cleanupKept, storage.Offset(limit))
}

// firstHeld implements access.Topics.FirstHeld.
func (h extHost) firstHeld(ctx context.Context, p ext.Partition) (storage.Offset, error) {
	return h.m.requestCleanup(ctx, address{Incarnation: p.Incarnation, Partition: p.Index}, cleanupHeld, 0)
}

// serveKept is firstKept on the leader. It uses the rule of the worker that would enforce the limit.
func (m *Manager) serveKept(r *replica, limit int64) (storage.Offset, error) {
	if r.part.Compacted() {
		f, err := r.part.PassLog(r.Leads).Gather(compact.Policy{RetainBytes: limit}, 0)
		if err != nil {
			return 0, err
		}
		if f.Active {
			return min(f.OverBytes(), f.Hold, m.archiveHold(r)), nil
		}
	}
	return retention.FirstKept(retained{m, r}, limit)
}

// serveHeld is firstHeld on the leader.
func (m *Manager) serveHeld(r *replica) (held storage.Offset, err error) {
	held = m.archiveHold(r)

	// Most partitions have no feature, and need not load their state.
	features, err := r.part.Features()
	if len(features) > 0 {
		err = r.part.ViewState(func(s *partition.State) { held = min(held, s.HoldOffset()) })
	}
	return held, err
}
