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

// A node leases from one partition until it has asked for turnRecords or turnTime
// has passed, so that its workers share requests. Then the next partition has a turn.
const (
	turnRecords = 512
	turnTime    = 50 * time.Millisecond
)

// anyPartition lets pick choose freely.
const anyPartition = -1

// A poller tracks which partitions have records available. Nothing is leased ahead
// of a Receive, so a busy node never holds back work from an idle one.
type poller struct {
	changed notify.Signal

	mu      sync.Mutex
	sources []source  // by partition
	next    int       // the partition after the one that has the turn
	left    int       // records in this turn
	ends    time.Time // of this turn; monotonic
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
		if p, ok := q.pick(limit, anyPartition); ok {
			if r := q.exchange(ctx, p, nil, limit); len(r.messages) > 0 || refused(r.err) {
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

// pick returns the partition whose turn it is among those that have records, and
// watches the others. Unless only is anyPartition, it fails if that is another one.
func (q *Queue) pick(limit, only int) (partition uint32, ok bool) {
	pl, now := &q.poller, clock.System().Now()
	pl.mu.Lock()
	defer pl.mu.Unlock()
	p := pl.next - 1
	over := pl.left <= 0 || !now.Before(pl.ends) || pl.sources[p].available <= 0
	if over {
		p = q.scan()
	}
	if p < 0 || only != anyPartition && only != p {
		return 0, false
	}
	if over {
		pl.next, pl.left, pl.ends = p+1, turnRecords, now.Add(turnTime)
	}
	pl.left -= limit
	pl.sources[p].available -= limit
	return uint32(p), true
}

// scan returns the next partition that has records, or -1, and watches those that
// have none. The caller holds the poller's lock.
func (q *Queue) scan() int {
	pl, first := &q.poller, -1
	for n := q.service.knownPartitions(q.home); len(pl.sources) < n; {
		pl.sources = append(pl.sources, source{})
	}
	for i := range pl.sources {
		p := (pl.next + i) % len(pl.sources)
		switch s := &pl.sources[p]; {
		case s.available > 0 && first < 0:
			first = p
		case s.available <= 0 && !s.watched:
			pause := s.pause
			s.watched = q.service.host.Go(func() { q.watch(uint32(p), pause) })
		}
	}
	return first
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
