package group

import (
	"context"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/topic"
)

// identify completes a record of k, so that a store can mark it as handled.
func (k *claim) identify(r *Record) {
	d := deliveryOf(r)
	if k.source == nil || k.source.Epoch != d.After.Epoch {
		k.source = &ident.Source{
			Reader:    ident.NewReader(ident.Group, k.consumer.cfg.Group, k.topic.Incarnation, k.topic.Name),
			Partition: ext.Partition{Incarnation: k.topic.Incarnation, Index: k.index},
			Epoch:     d.After.Epoch,
			Host:      k.consumer.service.source,
		}
	}

	d.Source = k.source
	d.Origins = ident.ReadOrigins(r.Headers, k.source.Reader)
}

// forLetter returns a record that has failed, with the header by which the handler of its dead letter knows the steps
// that it has done.
func (run runner) forLetter(ctx context.Context, r *Record) (topic.Record, error) {
	if run.service.env.Meta.ClusterVersion() < since.LastingMarks {
		return r.Record, nil
	}

	id, err := r.Internals().ID(ctx)
	return ident.ForLetter(r.Record, id.Reader, id.Place), err
}
