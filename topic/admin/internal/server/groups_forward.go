package server

import (
	"context"
	"errors"
	"time"

	"github.com/stelelog/stele"
)

// A batch is what one Poll returns. Each costs a far receiver a round trip, so it can ask for larger ones. Those hold
// up to largeBatchPolls results of about 1 MiB at most, as long as each is there within nextPollWait.
const (
	largeBatchPolls = 16
	nextPollWait    = 5 * time.Millisecond
)

// forward sends up to limit records, and commits each batch once deliver has succeeded. deliver reports whether
// the next batch is to be large.
func (o *recordWriter) forward(ctx context.Context, consumer *stele.Consumer, limit int64, deliver func() (more bool, _ error)) error {
	if err := o.flush(); err != nil {
		return err
	}

	for polls := 1; limit > 0; {
		records, err := pollBatch(ctx, consumer, polls, limit)
		if err != nil {
			return err
		}
		limit -= int64(len(records))

		for _, r := range records {
			o.partition = r.Partition
			o.record(r.Offset, &r.Record)
		}
		more, err := deliver()
		if err != nil {
			return err
		}

		polls = 1
		if more {
			polls = largeBatchPolls
		}

		// The next owner of a revoked partition repeats its records.
		if err := consumer.CommitRecords(ctx, records...); err != nil && !errors.Is(err, stele.ErrRevoked) {
			return err
		}
	}
	return nil
}

// pollBatch returns at most limit records from at most polls calls of Poll. Only the first call waits for long.
func pollBatch(ctx context.Context, consumer *stele.Consumer, polls int, limit int64) ([]stele.ConsumerRecord, error) {
	records, err := consumer.Poll(ctx)
	if err != nil {
		return nil, err
	}

	for ; polls > 1 && int64(len(records)) < limit; polls-- {
		brief, cancel := context.WithTimeout(ctx, nextPollWait)
		next, err := consumer.Poll(brief)
		cancel()

		if errors.Is(err, context.DeadlineExceeded) {
			break
		}
		if err != nil {
			return nil, err // nothing of this batch was sent, so nothing of it is committed
		}
		records = append(records, next...)
	}
	return records[:min(int64(len(records)), limit)], nil
}
