package queue

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/topic/internal/lease"
)

// A poller tracks which partitions have records available. Nothing is leased ahead
// of a Receive, so a busy node never holds back work from an idle one.
type poller struct {
	changed notify.Signal

	mu      sync.Mutex
	sources []source // by partition
	turn    int
}

type source struct {
	available int // estimate
	watched   bool
	err       error         // of the last request
	pause     time.Duration // before the next watch
}

// Receive waits until records are available and leases between 1 and limit of
// them, all from one partition. limit is from 1 to 4,096. It stops adding records
// once they total 1 MiB.
//
// Receive waits out elections and unreachable partitions. It fails if ctx ends,
// the node closes, or the queue or its topic is deleted.
func (q *Queue) Receive(ctx context.Context, limit int) (_ []Message, err error) {
	defer q.annotate(&err, "receive from")
	if limit < 1 || limit > lease.MaxUnsettled {
		return nil, invalid("limit", limit, "1 to 4096")
	}
	for {
		if err := q.service.check(ctx); err != nil {
			return nil, q.poller.explain(err)
		}
		changed := q.poller.changed.Wait()
		if p, ok := q.pick(limit); ok {
			if r := q.acquire(ctx, p, limit); len(r.messages) > 0 || refused(r.err) {
				return r.messages, r.err
			}
			continue
		}
		select {
		case <-changed:
		case <-ctx.Done():
		case <-q.service.env.Life.Done():
		}
	}
}

// pick returns the next partition in turn that has records, and watches those
// that have none.
func (q *Queue) pick(limit int) (partition uint32, ok bool) {
	n, pl := q.service.knownPartitions(q.home), &q.poller
	pl.mu.Lock()
	defer pl.mu.Unlock()
	for len(pl.sources) < n {
		pl.sources = append(pl.sources, source{})
	}
	for i := range pl.sources {
		p := uint32((pl.turn + i) % len(pl.sources))
		switch s := &pl.sources[p]; {
		case s.available > 0 && !ok:
			s.available -= limit
			partition, ok = p, true
		case s.available <= 0 && !s.watched:
			pause := s.pause
			s.watched = q.service.host.Go(func() { q.watch(p, pause) })
		}
	}
	if ok {
		pl.turn = int(partition) + 1
	}
	return partition, ok
}

// watch makes one long poll of a partition.
func (q *Queue) watch(p uint32, pause time.Duration) {
	env := &q.service.env
	if pause > 0 {
		_ = clock.Sleep(env.Life, env.Clock, pause, nil) // the call reports a closed node
	}
	request := newRequest(q.partition(p), 0, lease.Op{Kind: kindWatch, Queue: q.id})
	request.Once, request.Timeout = true, pollTime+min(env.CallTimeout, pollTime)
	response, err := q.service.host.Call(env.Life, request)
	q.poller.update(p, true, int(newDecoder(response).UvarintMax(lease.MaxUnsettled)), err)
}

func (pl *poller) update(p uint32, watch bool, available int, err error) {
	defer pl.changed.Broadcast()
	pl.mu.Lock()
	defer pl.mu.Unlock()
	s := &pl.sources[p]
	s.available, s.watched = available, s.watched && !watch
	switch {
	case refused(err):
		s.available = 1 // each Receive is to get the error from its own request
	case err != nil:
		s.err, s.pause = err, backoff.Next(s.pause, 10*time.Millisecond, backoff.MaxRequest)
	case !watch || available == 0: // a watch does not show that records can be read
		s.err, s.pause = nil, 0
	}
}

// explain adds the text of a partition's last failure to err.
func (pl *poller) explain(err error) error {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	for p, s := range pl.sources {
		if s.err != nil {
			return fmt.Errorf("%w (partition %d: %v)", err, p, s.err)
		}
	}
	return err
}

type received struct {
	messages []Message
	err      error
}

// acquire leases records of one partition. The request outlives ctx, so that what
// it leases for a caller that has left is released at once.
func (q *Queue) acquire(ctx context.Context, p uint32, limit int) (r received) {
	life, done := q.service.env.Life, make(chan received)
	q.service.host.Go(func() {
		request := newRequest(q.partition(p), limit, lease.Op{Kind: lease.Lease, Queue: q.id})
		request.Once = true
		var messages []Message
		var available int
		response, err := q.service.host.Call(life, request)
		if err == nil {
			messages, available, err = decodeMessages(request.To, response)
		}
		q.poller.update(p, false, available, err)
		select {
		case done <- received{messages, err}:
		case <-ctx.Done():
			_ = q.settle(life, lease.Release, 0, messages) // otherwise the leases expire
		case <-life.Done():
		}
	})
	select {
	case r = <-done:
	case <-ctx.Done():
	case <-life.Done():
	}
	return r
}
