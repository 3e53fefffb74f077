package producer

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// maxRejoin bounds how long a cohort delays the waiting calls.
const maxRejoin = 2 * time.Millisecond

// A cohort counts the blocking callers of a queue that have a result and have not run since. A
// small batch waits for them, because many call again at once. Otherwise the first of them would
// get a batch to itself, and the others would wait for that round and then for their own.
//
// The batch waits for goroutines to run, and not for calls to arrive, so callers that do not come
// back cost only their scheduling.
type cohort struct {
	queue *queue
	away  atomic.Int32 // rises only under the queue's lock
	timer *time.Timer  // under the queue's lock; runs while calls are delayed
}

// gatherLocked adds the blocking callers that are about to get their results to the cohort.
func (q *queue) gatherLocked(out []completion) []completion {
	for _, e := range out {
		if !e.call.blocks {
			continue
		}
		if q.mu.cohort == nil {
			q.mu.cohort = &cohort{queue: q}
		}
		q.mu.cohort.away.Add(1)
		e.call.cohort = q.mu.cohort
		e.call.led = q.mu.to.Local != nil
	}
	return out
}

// awaitsCohortLocked reports whether the next batch must wait. If so, sending resumes by itself.
func (q *queue) awaitsCohortLocked() bool {
	c := q.mu.cohort
	if c == nil || c.away.Load() == 0 {
		return false
	}
	if c.timer == nil {
		c.timer = time.AfterFunc(maxRejoin, c.expire)
	}
	return true
}

// leave notes that a caller has run. c may be nil.
func (c *cohort) leave() {
	if c == nil || c.away.Add(-1) > 0 {
		return
	}
	q := c.queue
	q.mu.Lock()
	if c.timer != nil {
		c.timer.Stop()
		c.timer = nil
	}
	q.unlock(q.pumpSoonLocked(nil))
}

// expire stops counting the callers, so that slow ones delay others only once.
func (c *cohort) expire() {
	q := c.queue
	q.mu.Lock()
	if q.mu.cohort == c {
		q.mu.cohort = nil
	}
	q.unlock(q.pumpSoonLocked(nil))
}

// A Hold delays a partition's next small batch until it is released, or for at most maxRejoin. The
// zero Hold delays nothing.
type Hold struct{ cohort *cohort }

// Release ends the hold. It must be called at most once.
func (h Hold) Release() { h.cohort.leave() }

// A Receipt is what ProduceAndHold returns beside the offset.
type Receipt struct {
	Hold
	// Output is what a store returned for the record, or nil if the leader has not sent that. See
	// Producer.WantOutputsIf.
	Output []byte
}

// ProduceAndHold is ProduceTo for one record, whose caller then waits for this node to apply it,
// and may write again after that. The caller releases the Hold when it has finished waiting.
//
// The Hold is zero after an error, and if the leader is remote: a follower may learn of a commit
// only with the next batch.
func (p *Producer) ProduceAndHold(
	ctx context.Context,
	topic string,
	partition uint32,
	r record.Record,
) (_ storage.Offset, _ Receipt, err error) {
	c := p.calls.getOne(r)

	if p.env.Trace != nil {
		var end func(error)
		ctx, end = p.traceProduce(ctx, topic, int(partition), c.records)
		defer func() { end(err) }()
	}

	q, err := p.prepareTo(ctx, topic, partition, c.records)
	if err != nil {
		return record.NoOffset, Receipt{}, request.Explain(ctx, err, "produce to %s/%d", topic, partition)
	}

	_, c.size = fitting(c.records, q.limit())
	e, receipt, led := p.sendAndHold(ctx, q, c)
	if e.err != nil || !led {
		receipt.Release()
		receipt.Hold = Hold{}
	}
	return e.base, receipt, e.err
}
