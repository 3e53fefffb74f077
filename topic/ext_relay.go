package topic

import (
	"context"
	"slices"

	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/ext"
)

func (l *extLeader) Append(ctx context.Context, encoded, span []byte) error {
	b, _, err := batch.Read(encoded)
	if err != nil {
		return err
	}
	if b.Kind() != KindData || b.HasClauses() || b.Producer().ID != 0 {
		return batch.Corrupt("a relayed batch must hold plain records without a producer")
	}
	clause := batch.ClauseRelay
	if l.id == ext.Fanout {
		clause = batch.ClauseFanout
	}
	_, err = l.replica.append(ctx, b.WithClause(clause, span).Bytes())
	return l.m.reopen(l.replica, err)
}

// withFanout adds ext.Fanout to the features of a partition of an attached topic. Its
// server must start even if the caller of Attach or AddPartitions never reached it.
func (m *Manager) withFanout(r *replica, ids []ext.ID) []ext.ID {
	if _, all := m.cfg.Meta.Attachments(r.Incarnation); len(all) > 0 && !slices.Contains(ids, ext.Fanout) {
		return append(ids, ext.Fanout)
	}
	return ids
}
