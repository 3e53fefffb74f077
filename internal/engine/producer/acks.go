package producer

import (
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/topic/record"
)

// detach ends c, so that it can be acknowledged early, and returns a call that takes its place
// with a copy of its records.
func (c *call) detach(q *queue) *call {
	d := c.pool.get(nil, c.size)
	d.records = append(d.one[:0], c.records...)
	for i := range d.records {
		d.records[i] = batch.CloneRecord(d.records[i])
	}

	d.share = c.share
	d.acked = len(d.records)
	c.queue = q
	c.state = callEnded
	return d
}

// synced notes that b is in its leader's journal.
func (q *queue) synced(b *pendingBatch) {
	q.mu.Lock()
	b.synced = b.synced || (b.inFlight && q.queueKind == plainQueue)
	q.unlock(q.pumpSoonLocked(q.gatherLocked(q.ackSyncedLocked(nil))))
}

// ackSyncedLocked acknowledges the calls of synced batches, in order. The batches
// stay in flight, or an election would leave a gap in their sequence.
func (q *queue) ackSyncedLocked(out []completion) []completion {
	for _, b := range q.mu.batches {
		if !b.synced {
			break
		}
		for i, c := range b.calls {
			// A conditional call waits, because its condition is decided only at apply.
			if c != nil && c.acked == 0 && c.condition == nil {
				b.calls[i] = c.pool.get(nil, 0)
				b.calls[i].acked = b.counts[i]
				c.state = callEnded
				out = append(out, completion{c, result{base: record.NoOffset}})
			}
		}

		marks := b.after[:0] // markers of Flush stay, since Flush waits for the quorum
		for _, e := range b.after {
			if e.call.isMark() {
				marks = append(marks, e)
			} else {
				out = append(out, e)
			}
		}
		b.after = marks
	}
	return out
}

// endAcked frees a call that was acknowledged early, and reports its failure, if any.
func (q *queue) endAcked(e completion) {
	if e.err != nil {
		q.p.reportLoss("acknowledged records may be lost", q.topic, e.call.acked, e.err,
			zap.Uint32("partition", q.Partition), zap.Stringer("acks", q.p.cfg.Acks))
	}
	e.call.free()
}
