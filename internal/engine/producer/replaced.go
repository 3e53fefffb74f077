package producer

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A producer chooses a topic's incarnation from the local metadata. If a partition refuses records as
// those of a deleted topic, a new one may have had the name before the call began. The refusal is
// therefore final only after a linearizable read.

func refusedAsDeleted(err error) bool {
	return err != nil && errors.Is(err, record.ErrTopicDeleted) && raftlog.OutcomeOf(err) == raftlog.OutcomeRefused
}

// unlessReplaced returns err, the result of a call on incarnation i, or an error with the outcome Retry.
func (p *Producer) unlessReplaced(ctx context.Context, topic string, i storage.Incarnation, err error) error {
	if !refusedAsDeleted(err) {
		return err
	}

	if failed := p.barrier(ctx); failed != nil {
		return admit.Unconfirmed(err, failed)
	}
	if admit.Replaced(p.env.Meta, topic, i) {
		return request.Explain(ctx, admit.ErrReplaced, "produce to %q", topic)
	}
	return err
}

// unlessReplaced is Producer.unlessReplaced for the queue's callbacks, which share one read.
func (q *queue) unlessReplaced(err error) error {
	if !refusedAsDeleted(err) {
		return err
	}
	if q.deleted == nil {
		q.deleted = q.p.unlessReplaced(q.p.lifetime, q.topic, q.Incarnation, err)
	}
	return q.deleted
}
