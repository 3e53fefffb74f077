package queue

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/labeled"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/internal/recurring"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/machine/queuestate"
)

// idleCheck is the interval at which a partition whose jobs nobody takes asks the queue's others.
const idleCheck = 20 * time.Second

// unattended reports whether q has due jobs, and no worker has shown itself since the last sample.
func (q *sample) unattended(last *sample) bool {
	return q.due && q.counts.Leased == 0 && q.counts.Delayed <= last.counts.Delayed &&
		q.totals.Acked == last.totals.Acked && q.totals.DeadLettered == last.totals.DeadLettered && q.totals.Discarded == last.totals.Discarded
}

// followIdle runs reportIdle for each queue that is unattended in the next samples, and for no other.
func (p *sampler) followIdle(s *server, next map[queuestate.Token]sample) {
	for id, stop := range p.idle {
		if q, last := next[id], p.last[id]; !q.unattended(&last) {
			stop()
			delete(p.idle, id)
		}
	}
	for id, q := range next {
		if last := p.last[id]; p.idle[id] != nil || !q.unattended(&last) {
			continue
		}
		if p.idle == nil {
			p.idle = map[queuestate.Token]context.CancelFunc{}
		}
		ctx, stop := context.WithCancel(s.env.Life)
		p.idle[id] = stop
		key := q.key
		s.host.Go(func() { s.reportIdle(ctx, id, key) })
	}
}

// reportIdle lists a queue as a problem until ctx ends, except while its workers are busy in other partitions.
func (s *server) reportIdle(ctx context.Context, id queuestate.Token, key labeled.Key) {
	kind := problem.JobsWaiting
	if _, ok := recurring.JobOfQueue(key.Topic, key.Name); ok {
		kind = problem.RecurringJobsWaiting
	}
	tracker := s.env.Problems.Track(kind)
	defer tracker.End()
	var before uint64
	for clock.Sleep(ctx, s.env.Clock, idleCheck, nil) == nil {
		settled, idle := s.idleElsewhere(ctx, id)
		if idle && settled == before {
			tracker.Fail(problem.Subject{Topic: key.Topic, Queue: key.Name},
				fmt.Errorf("jobs are waiting in partition %d, and no worker holds any", s.leader.Partition().Index))
		} else {
			tracker.End()
		}
		before = settled
	}
}

// idleElsewhere reports whether the queue's other partitions are known to have no leased jobs, and how many they
// have settled. It also reports false if a lower partition has waiting jobs. So only one partition asks all
// others, and lists the problem.
func (s *server) idleElsewhere(ctx context.Context, id queuestate.Token) (settled uint64, idle bool) {
	own := s.leader.Partition()
	n := uint32(s.knownPartitions(ext.Partition{Incarnation: own.Incarnation}))
	for i := uint32(1); i < n; i++ {
		other := ext.Partition{Incarnation: own.Incarnation, Index: (own.Index + n - i) % n}
		request := newRequest(s.format(), other, staleStatus, queuestate.Op{Kind: kindStatus, Queue: id})
		request.Idempotent = true
		attempt, cancel := clock.WithTimeout(ctx, s.env.Clock, idleCheck)
		response, err := s.host.Call(attempt, request)
		cancel()
		if err != nil {
			return 0, false
		}
		d := newDecoder(response)
		depth := d.Uvarint()
		leased := d.Uvarint()
		delayed := d.Uvarint()
		failed := d.Uvarint()
		acked := d.Uvarint()
		deadLettered := d.Uvarint()
		if d.Err() != nil || leased > 0 || (other.Index < own.Index && depth > delayed+failed) {
			return 0, false
		}
		settled += acked + deadLettered
	}
	return settled, true
}
