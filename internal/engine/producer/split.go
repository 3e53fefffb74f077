package producer

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/overload"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// splitCall is a Produce call that needs more than one batch. Whatever fails,
// each partition appends a prefix of its records:
//
//   - Buffer space is reserved once, for the whole call.
//   - The pieces for one partition are queued together and expire together.
//   - A piece that fails takes the later ones with it (abandonLocked). Sequence
//     numbers keep the partition from appending those already sent.
//   - Cancellation withdraws pieces from last to first.
type splitCall struct {
	records int
	size    int
	shares  []*share
}

// share is the part of a splitCall that goes to one partition.
type share struct {
	queue   *queue
	indexes []int           // of its records in the call
	pieces  []*call         // each fits in one batch
	counts  []int           // records in each piece
	ticket  overload.Ticket // of the partition's limiter; only for a share of one piece
	inDoubt bool            // under the queue's lock: a canceled piece may be appended, so earlier ones must stay
}

// scatter appends records to the partitions of their keys.
func (p *Producer) scatter(ctx context.Context, v *topicView, records []record.Record) ([]record.Position, error) {
	var s splitCall
	var keyless *queue
	byPartition := map[uint32]*share{}
	for i := range records {
		// All records without a key go to one partition.
		q := keyless
		if q == nil || records[i].Key != nil {
			q = p.choose(v, records[i].Key)
		}
		if records[i].Key == nil {
			keyless = q
		}

		sh := byPartition[q.Partition]
		if sh == nil {
			sh = &share{queue: q}
			byPartition[q.Partition] = sh
			s.shares = append(s.shares, sh)
		}
		sh.indexes = append(sh.indexes, i)
	}

	if len(s.shares) == 1 {
		return p.produce(ctx, s.shares[0].queue, records)
	}

	for _, sh := range s.shares {
		selected := make([]record.Record, len(sh.indexes))
		for i, index := range sh.indexes {
			selected[i] = records[index]
		}
		s.cut(sh, selected)
	}
	return s.runAdmitted(ctx, p)
}

// produceSplit appends several batches of records to one partition.
func (p *Producer) produceSplit(ctx context.Context, q *queue, records []record.Record) ([]record.Position, error) {
	sh := &share{queue: q, indexes: make([]int, len(records))}
	for i := range sh.indexes {
		sh.indexes[i] = i
	}
	s := splitCall{shares: []*share{sh}}
	s.cut(sh, records)
	return s.run(ctx, p)
}

// cut divides one partition's records into pieces that each fit a batch.
func (s *splitCall) cut(sh *share, records []record.Record) {
	s.records += len(records)
	for len(records) > 0 {
		n, size := fitting(records, sh.queue.limit())
		c := sh.queue.p.calls.get(records[:n], size)
		if n < len(sh.indexes) {
			c.share = sh
		}
		sh.pieces = append(sh.pieces, c)
		sh.counts = append(sh.counts, n)
		s.size += size
		records = records[n:]
	}
}

func (s *splitCall) run(ctx context.Context, p *Producer) ([]record.Position, error) {
	since := time.Now()
	if err := p.reserve(ctx, s.size); err != nil {
		for _, sh := range s.shares {
			sh.ticket.Done(err)
		}
		return nil, request.Explain(ctx, err, "produce to %q", s.shares[0].queue.topic)
	}
	for _, sh := range s.shares {
		sh.queue.enqueue(ctx, since, sh.pieces...)
	}
	return s.wait(ctx)
}

// wait collects the results of all pieces.
func (s *splitCall) wait(ctx context.Context) ([]record.Position, error) {
	positions := make([]record.Position, s.records)
	var cause error
	failed := 0
	for _, sh := range s.shares {
		indexes := sh.indexes
		for _, count := range sh.counts {
			result := sh.next(ctx)
			sh.ticket.Done(result.err)
			if result.err != nil {
				failed += count
				if cause == nil || (request.IsUnknown(result.err) && !request.IsUnknown(cause)) {
					cause = result.err
				}
			}

			for i, index := range indexes[:count] {
				positions[index] = record.Position{Partition: sh.queue.Partition, Offset: record.NoOffset}
				if result.err == nil {
					positions[index] = sh.queue.position(result.base, i)
				}
			}
			indexes = indexes[count:]
		}
	}

	switch {
	case cause == nil:
		return positions, nil
	case failed == s.records && raftlog.OutcomeOf(cause) != raftlog.OutcomeUnknown:
		return positions, cause // nothing was appended
	}
	return positions, &record.PartialError{Failed: failed, Err: cause}
}

// next removes the first piece and returns its result.
func (sh *share) next(ctx context.Context) (r result) {
	c := sh.pieces[0]
	select {
	case r = <-c.ready:
	case <-ctx.Done():
		if len(c.ready) == 0 {
			for _, piece := range slices.Backward(sh.pieces) {
				sh.queue.cancel(ctx, piece)
			}
		}
		r = <-c.ready
	}
	sh.queue.noteResult(ctx, c, r.err)

	sh.pieces = sh.pieces[1:]
	c.free()
	return r
}

// abandonLocked fails the pieces that follow the one in batch i, which failed with err. Those
// already in batches are only marked, and removed before the queue renumbers.
func (q *queue) abandonLocked(out []completion, i int, err error) []completion {
	sh := q.mu.batches[i].share
	if sh == nil {
		return out
	}

	err = notSent(q.annotate(err))
	for _, b := range q.mu.batches[i+1:] {
		if b.share == sh {
			b.abandoned = err
		}
	}
	for len(q.mu.calls) > 0 && q.mu.calls[0].share == sh {
		c := q.mu.calls[0]
		c.state = callEnded
		out = append(out, completion{c, result{record.NoOffset, err}})
		out = append(out, q.leaveLocked(c)...)
	}
	return out
}
