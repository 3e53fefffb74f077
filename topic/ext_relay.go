package topic

import (
	"context"

	"github.com/stelelog/stele/topic/internal/ext"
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
	_, err = l.replica.append(ctx, b.withClause(clauseRelay, span).data)
	return l.m.reopen(l.replica, err)
}

// admitRelayed records the progress of a relayed batch, or returns why it must not
// be appended. It accepts any other batch.
func (s *partitionState) admitRelayed(b Batch, d *decision) error {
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
