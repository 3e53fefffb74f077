package topic

import (
	"context"
	"fmt"
	"math"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// versionOfClauses is the cluster version that batches with clauses need.
const versionOfClauses = 4

// ProduceIf appends records to a partition if its next offset is next. When it
// returns nil, the records are durable on a quorum at next, next+1, and so on.
// If the partition ends elsewhere, the error is a *ConflictError.
//
// The records are appended atomically. There must be at least one, and several
// must fit in a batch (ProducerConfig.MaxBatchBytes) or the error is a
// *TooLargeError. Keys do not choose the partition; see PartitionOf. Other errors
// are those of ProduceTo, and *metastore.ClusterVersionError during an upgrade.
// The producer's own retries never cause a conflict, but a new call after an
// unknown outcome may conflict with the first.
func (p *Producer) ProduceIf(ctx context.Context, tp TopicPartition, next storage.Offset, records ...Record) (err error) {
	if p.m.cfg.Trace != nil {
		var end func(error)
		ctx, end = p.traceProduce(ctx, tp.Topic, int(tp.Partition), records)
		defer func() { end(err) }()
	}
	_, size := fitting(records, math.MaxInt)
	l, err := p.prepareTo(ctx, tp.Topic, tp.Partition, records)
	switch {
	case err != nil:
	case len(records) == 0:
		err = &metastore.InvalidError{Field: "records", Value: "empty", Allowed: "at least one record"}
	case next < 0:
		err = &metastore.InvalidError{Field: "next", Value: fmt.Sprint(next), Allowed: "0 or more"}
	case len(records) > 1 && size > l.limit:
		err = &TooLargeError{Record: -1, Size: size, Max: l.limit}
	case p.m.cfg.Meta.ClusterVersion() < versionOfClauses:
		err = p.awaitClauses(ctx)
	}
	if err != nil {
		return explain(ctx, err, "produce to %v", tp)
	}
	c := p.calls.get(records, size)
	c.condition = &next
	if err = p.begin(ctx, l, c); err == nil {
		_, err = c.wait(ctx)
	}
	return err
}

// awaitClauses waits up to CallTimeout for versionOfClauses, which a new cluster
// reaches shortly after it starts.
func (p *Producer) awaitClauses(ctx context.Context) error {
	limit, cancel := clock.WithTimeout(p.life, p.m.cfg.Clock, p.m.cfg.CallTimeout)
	defer cancel()
	for {
		_, changed := p.m.cfg.Meta.Watch()
		err := p.m.cfg.Meta.Require(versionOfClauses)
		if end := interrupted(ctx, p.life); err != nil && end != nil {
			return fmt.Errorf("%w: %w", end, err)
		}
		if err == nil || limit.Err() != nil {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
		case <-limit.Done():
		}
	}
}
