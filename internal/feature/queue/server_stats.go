package queue

import (
	"cmp"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/health/labeled"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/storage"
)

// sampleEvery is the shortest interval between a server's samples of its queues.
const sampleEvery = time.Second

// A sample is the state of one queue in one partition.
type sample struct {
	key    labeled.Key
	counts queuestate.Counts
	totals queuestate.Totals
	oldest oldestInState
	onDisk bool // some jobs are postponed, and the store can find the oldest
	// excuses is the flow of a queue whose jobs may grow old although nothing is wrong, and otherwise nil.
	excuses *flow

	// Append times in Unix ms, or 0 if unknown:
	stateStamp int64 // of oldest
	stamp      int64 // of the oldest job without an excuse, even a postponed one

	release func() // ends the sample's use of the queue's counters
}

// loads collects the samples of the node's servers, so that a scrape reads no partition.
type loads struct {
	finished labeled.Set[status.Finished]

	mu      sync.Mutex
	samples map[*server]map[queuestate.Token]sample // the inner maps are immutable
}

// Loads describes the queues of the partitions that the node leads, for its metrics.
func (s *Service) Loads() status.QueueLoads {
	all := status.QueueLoads{Jobs: map[labeled.Key]status.Jobs{}, Finished: s.loads.finished.All()}
	now := s.env.Time.Now()

	s.loads.mu.Lock()
	defer s.loads.mu.Unlock()
	for _, samples := range s.loads.samples {
		for _, q := range samples {
			jobs := status.Jobs{
				Depth:   q.counts.Depth,
				Leased:  q.counts.Leased,
				Delayed: q.counts.Delayed,
				Failed:  q.counts.Failed,
			}
			if q.stamp != 0 {
				jobs.OldestAge = max(now.Sub(time.UnixMilli(q.stamp)), 0)
			}
			all.Jobs[q.key] = all.Jobs[q.key].Plus(jobs)
		}
	}
	return all
}

// A sampler publishes a server's samples.
type sampler struct {
	topic string
	taken time.Time
	last  map[queuestate.Token]sample
}

// take samples the queues, unless it has just done so. It reads a record only if a queue's oldest
// has changed.
func (p *sampler) take(s *server, start, end storage.Offset) {
	now := time.Now()
	if now.Sub(p.taken) < sampleEvery {
		return
	}
	if p.topic == "" {
		p.topic = s.topicName()
	}

	searchable := s.newestFormat() >= queuestate.V4
	next := map[queuestate.Token]sample{}
	s.view(func(st *queuestate.State) {
		for _, q := range st.Queues {
			var excuses *flow
			if hasExcuses(q) {
				excuses = s.flows.all()[q.ID]
			}

			next[q.ID] = sample{
				excuses: excuses,
				key:     labeled.Key{Topic: p.topic, Name: q.Name},
				counts:  q.Counts(end),
				totals:  q.Totals,
				oldest:  oldestOf(q, start, end),
				onDisk:  searchable && q.OnDisk() > 0,
			}
		}
	})

	var postponing []queuestate.Token
	for id, q := range next {
		last, known := p.last[id]
		if known && last.oldest == q.oldest {
			q.stateStamp = last.stateStamp
		}
		if q.stateStamp == 0 {
			q.stateStamp, _ = s.appendTimeOf(q.oldest) // tried again with the next sample
		}

		q.stamp = q.stateStamp
		if q.onDisk {
			// Until the store has first responded, the last sample has the job that has just moved there.
			q.stamp = earlier(q.stamp, cmp.Or(s.oldest.get(id).stamp, last.stamp))
			postponing = append(postponing, id)
		}
		if q.excuses != nil && q.excuses.oldest.Load() != onDiskOnly {
			q.stamp = max(q.excuses.oldest.Load(), 0)
		}

		var finished *status.Finished
		finished, q.release = s.loads.finished.Use(q.key)
		if p.last != nil { // otherwise an earlier leader counted them
			finished.Acked.Add(q.totals.Acked - last.totals.Acked)
			finished.DeadLettered.Add(q.totals.DeadLettered - last.totals.DeadLettered)
			finished.Discarded.Add(q.totals.Discarded - last.totals.Discarded)
			finished.Removed.Add(q.totals.Removed - last.totals.Removed)
		}
		next[id] = q
	}

	s.followOldest(postponing)
	s.publish(next)
	for id, q := range p.last {
		if _, exists := next[id]; !exists {
			s.loads.finished.End(func(k labeled.Key) bool { return k == q.key })
		}
	}

	p.last = next
	p.taken = now
}

// publish replaces the server's samples.
func (s *server) publish(samples map[queuestate.Token]sample) {
	s.loads.mu.Lock()
	defer s.loads.mu.Unlock()
	if s.loads.samples == nil {
		s.loads.samples = map[*server]map[queuestate.Token]sample{}
	}

	for _, q := range s.loads.samples[s] {
		q.release()
	}
	delete(s.loads.samples, s)
	if len(samples) > 0 {
		s.loads.samples[s] = samples
	}
}
