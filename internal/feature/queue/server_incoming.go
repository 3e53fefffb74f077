package queue

import (
	"context"
	"sync"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/storage"
)

// incoming estimates where a partition will end once the deliveries in flight, as of transactions, are
// committed. A lease of those offsets can follow them into the log at once, and so share their replication round.
//
// The estimate may be wrong. A lease takes effect only for records that precede it in the log, and
// the worker gets whichever records those are, read after the lease is committed.
type incoming struct {
	mu      sync.Mutex // taken inside view
	batches int
	end     storage.Offset // 0 if unknown
}

// Expect implements ext.Expecter.
func (s *server) Expect(records int) (done func(appended bool)) {
	_, end, _ := s.leader.Bounds() // an estimate that is too low has no effect
	defer nudge(s.watchers.recheck)

	in := &s.incoming
	in.mu.Lock()
	defer in.mu.Unlock()
	in.batches++
	in.end = max(in.end, end) + storage.Offset(records)
	return in.finish
}

func (in *incoming) finish(appended bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.batches--
	if in.batches == 0 || !appended {
		in.end = 0
	}
}

// leasableEnd returns the offset below which q may lease, given the end of the committed records.
func (in *incoming) leasableEnd(q *queuestate.Queue, end storage.Offset) storage.Offset {
	if q.MaxAttempts == 1 {
		return end // a crash before readIncoming releases another queue's record would dead-letter it
	}

	in.mu.Lock()
	defer in.mu.Unlock()
	return max(in.end, end)
}

// readIncoming reads the records that were leased for r before they were committed. It releases those
// that choose might not have delivered, and clears their attempts, which omits them from the response.
func (c *committer) readIncoming(ctx context.Context, r *request, leased queuestate.OpResult) {
	if r.incoming == 0 || leased.Err != nil {
		return
	}

	var held *chunk
	release := queuestate.Op{Kind: queuestate.Release, Queue: r.op.Queue}
	space := c.env.Admit.Limit.Quarter(responseBytes) - r.size()
	for i := len(r.chosen) - r.incoming; i < len(r.chosen); i++ {
		if leased.Attempts[i] == 0 {
			continue
		}

		offset := r.chosen[i].Offset
		if held.record(offset) == nil && len(release.Items) == 0 {
			held, _ = c.cache.get(c.server, cursor{channel: r.channel}, offset) // the next Lease gets the error
		}

		record := held.record(offset)
		if record == nil || len(record) > space || held.isRedriven(offset) {
			leased.Attempts[i] = 0
			release.Items = append(release.Items, queuestate.Item{Offset: offset, Lease: leased.Token})
			continue
		}
		r.records[i] = record
		space -= len(record)
	}

	if len(release.Items) > 0 {
		c.host.Go(func() { _ = c.submit(ctx, release) }) // otherwise the leases expire
	}
}
