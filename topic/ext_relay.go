package topic

import (
	"context"
	"slices"

	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/fanstate"
	"github.com/stelelog/stele/topic/internal/relay"
)

func (l *extLeader) Append(ctx context.Context, batch, span []byte) error {
	b, _, err := ReadBatch(batch)
	if err != nil {
		return err
	}
	if b.Kind() != KindData || b.hasClauses() || b.Producer().ID != 0 {
		return corrupt("a relayed batch must hold plain records without a producer")
	}
	clause := clauseRelay
	if l.id == ext.Fanout {
		clause = clauseFanout
	}
	_, err = l.replica.append(ctx, b.withClause(clause, span).data)
	return l.m.reopen(l.replica, err)
}

// admitRelayed records the progress of a relayed batch, or returns why it must not
// be appended. It accepts any other batch.
func (s *partitionState) admitRelayed(b Batch, d *decision) error {
	if span := b.clause(clauseFanout); span != nil {
		return s.machine(ext.Fanout).(*fanstate.State).Admit(span) // the initial state admits nothing
	}
	span := b.clause(clauseRelay)
	if span == nil {
		return nil
	}
	m := s.machine(ext.Relay)
	if err := m.(*relay.State).Admit(span); err != nil {
		return err
	}
	d.snapshot = s.machines.count() == 0 // as for the first command
	s.machines[ext.Relay] = m
	return nil
}

// withFanout adds ext.Fanout to the features of a partition of an attached topic. Its
// server must start even if the caller of Attach or AddPartitions never reached it.
func (m *Manager) withFanout(r *replica, ids []ext.ID) []ext.ID {
	if _, all := m.cfg.Meta.Attachments(r.Incarnation); len(all) > 0 && !slices.Contains(ids, ext.Fanout) {
		return append(ids, ext.Fanout)
	}
	return ids
}
