package server

import (
	"context"
	"errors"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/group"
)

// The most records in a batch, which also ends after about 1 MiB. Each batch costs a far receiver a round trip, so it
// can ask for large ones.
const (
	usualBatch = 1000
	largeBatch = 16_000
)

// forward sends up to limit records, and commits each batch once deliver has succeeded. deliver reports whether
// the next batch is to be large.
func (o *recordWriter) forward(ctx context.Context, consumer *stele.Consumer, limit int64, deliver func() (more bool, _ error)) error {
	if err := o.flush(); err != nil {
		return err
	}

	for size := usualBatch; limit > 0; {
		records, err := (*group.Consumer)(consumer).PollUpTo(ctx, size)
		if err != nil {
			return err
		}
		records = records[:min(int64(len(records)), limit)]
		limit -= int64(len(records))

		for _, r := range records {
			o.partition = r.Partition
			o.record(r.Offset, &r.Record)
		}
		more, err := deliver()
		if err != nil {
			return err
		}

		size = usualBatch
		if more {
			size = largeBatch
		}

		// The next owner of a revoked partition repeats its records.
		if err := consumer.CommitRecords(ctx, records...); err != nil && !errors.Is(err, stele.ErrRevoked) {
			return err
		}
	}
	return nil
}
