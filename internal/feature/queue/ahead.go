package queue

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/queue/job"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A worker needs a quorum write for each lease, which takes longer than a short job does. A worker whose jobs are
// short therefore asks for one job ahead. It gets a pair of jobs, runs them in turn, and acknowledges both with the
// request for its next pair. The leader adds such jobs only once each worker of the request has its first.
//
// Three rules keep this from changing what happens to a job:
//
//   - Both jobs of a pair are on their first attempt, which is not their last. A crash can cost them that attempt,
//     but it dead-letters neither, and they run singly from then on.
//   - Neither job is held for longer than maxHold while the other runs. The second is then released to all workers,
//     or the first is acknowledged.
//   - The second job starts within aheadWindow of the request for it, or not at all. Pause, Cancel, Replay and
//     the deletion of the queue wait that long.
const (
	// A worker asks for pairs after shortStreak jobs in a row that succeeded within shortJob.
	shortJob    = 10 * time.Millisecond
	shortStreak = 8

	maxHold     = 25 * time.Millisecond
	aheadWindow = 100 * time.Millisecond
	// singlyAfterCancel is for how long a leader leases no pairs once a Cancel has had to wait for one.
	singlyAfterCancel = time.Second
	// minAheadVisibility leaves the second job time to extend its lease, however late it starts.
	minAheadVisibility = time.Second
)

// asksAhead reports whether the worker's next request is for a pair.
func (w *worker) asksAhead() bool {
	return w.prefetch == nil && w.streak >= shortStreak // WorkConfig.Prefetch is an exact limit
}

// processAndRate is process, and notes whether the job was short.
func (w *worker) processAndRate(ctx context.Context, m Message) error {
	began := time.Now()
	failure := w.process(ctx, m)

	// Where a lease takes long to arrive, the second job of a pair would only be released again.
	ended := time.Now()
	if failure == nil && ended.Sub(began) < shortJob && ended.Sub(termsOf(&m).Asked) < aheadWindow-maxHold {
		w.streak = min(w.streak+1, shortStreak)
	} else {
		w.streak = 0
	}
	return failure
}

// runPair handles and settles a pair of jobs. Like finish, it returns those that were leased along with that.
func (w *worker) runPair(ctx context.Context, first, second Message) (next []Message) {
	held, failure := w.processHolding(ctx, first, second, queuestate.Release)
	if !held {
		return w.finish(ctx, first, failure)
	}

	stopping := ctx.Err() != nil || w.service.stop.Reason() != nil
	if failure != nil || stopping || time.Since(termsOf(&second).Asked) >= aheadWindow {
		w.store(ctx, second, w.opFor(queuestate.Release, second), call{})
		return w.finish(ctx, first, failure)
	}

	held, failure = w.processHolding(ctx, second, first, queuestate.Ack)
	if held && failure == nil {
		return w.finish(ctx, second, nil, job.Receipt(first.Receipt).Item())
	}
	if held {
		w.store(ctx, first, w.opFor(queuestate.Ack, first), call{})
	}
	return w.finish(ctx, second, failure)
}

// processHolding processes m while the worker holds another job. After maxHold, it settles that job with an
// operation of a kind. It reports whether the job is still held.
func (w *worker) processHolding(ctx context.Context, m, other Message, kind queuestate.Kind) (held bool, failure error) {
	settled := make(chan struct{})
	timer := time.AfterFunc(maxHold, func() {
		defer close(settled)
		w.store(ctx, other, w.opFor(kind, other), call{})
	})

	failure = w.processAndRate(ctx, m)
	if timer.Stop() {
		return true, failure
	}

	<-settled // a stopping node waits for this worker, and a later lease is not to overtake a released job
	return false, failure
}

// splitAhead divides the messages for a request into those for its limit, and first attempts that were leased
// ahead. It reorders them.
func splitAhead(messages []Message, limit int) (now, ahead []Message) {
	if len(messages) <= limit {
		return messages, nil
	}

	slices.SortStableFunc(messages, func(a, b Message) int { return cmp.Compare(b.Attempt, a.Attempt) })
	return messages[:limit:limit], messages[limit:]
}

// takesAhead reports whether c has asked for a pair, and has a message that may begin one.
func (c *call) takesAhead() bool {
	return c.ahead && len(c.messages) == 1 && c.messages[0].Attempt == 1
}

// allowsAhead reports whether a leader may lease jobs of a queue ahead.
func (s *server) allowsAhead(settings queuestate.Settings) bool {
	// An older member could become the leader, and would not make Pause wait.
	return settings.MaxAttempts != 1 &&
		duration(settings.Visibility) >= minAheadVisibility &&
		s.env.Meta.ClusterVersion() >= since.JobsAhead &&
		!s.paired.suspended()
}

// fitAhead returns the first candidates that fit a request for limit jobs, and for some more ahead. A retry is not
// part of a pair, so it also takes the place of a job ahead.
func fitAhead(candidates []queuestate.Candidate, limit, ahead int) []queuestate.Candidate {
	places := limit + ahead
	for i, c := range candidates {
		places--
		if c.Retry {
			places--
		}
		if places < 0 {
			return candidates[:min(max(i, limit), len(candidates))]
		}
	}
	return candidates
}

// A pairedLease is a response that had jobs ahead. Only the worker knows which of its jobs those are.
type pairedLease struct {
	queue, generation queuestate.Token
	first, last       storage.Offset
	chosen            time.Time // monotonic; later than the request was sent
}

// revoked reports whether the queue has since been replayed or deleted.
func (l pairedLease) revoked(st *queuestate.State) bool {
	q, err := st.Queue(l.queue)
	return err != nil || q.Generation != l.generation
}

// pairedLeases holds those of the last aheadWindow. A cancellation, replay or deletion removes leases from the
// state, which then no longer shows that a worker may hold them. It is safe for concurrent use.
type pairedLeases struct {
	mu     sync.Mutex
	recent []pairedLease // oldest first
	resume time.Time     // monotonic; no pair is to be leased before it
}

func (p *pairedLeases) suspend() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resume = time.Now().Add(singlyAfterCancel)
}

func (p *pairedLeases) suspended() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Now().Before(p.resume)
}

func (p *pairedLeases) add(l pairedLease) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for len(p.recent) > 0 && l.chosen.Sub(p.recent[0].chosen) >= aheadWindow {
		p.recent = p.recent[1:]
	}
	p.recent = append(p.recent, l)
}

// startsWithin returns for how long a job of the matching leases can still start. It is 0 or less if none can.
func (p *pairedLeases) startsWithin(matches func(pairedLease) bool) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, l := range slices.Backward(p.recent) {
		if matches(l) {
			return aheadWindow - time.Since(l.chosen)
		}
	}
	return 0
}

// awaitCanceled returns once no worker can start a job that has been canceled, and that it may have leased ahead.
func (s *server) awaitCanceled(ctx context.Context, queue queuestate.Token, job storage.Offset) error {
	return s.awaitMatching(ctx, func(l pairedLease) bool { return l.queue == queue && l.first <= job && job <= l.last })
}

// awaitPairs is awaitCanceled for any job of a queue, as after the pause of a tenant.
func (s *server) awaitPairs(ctx context.Context, queue queuestate.Token) error {
	return s.awaitMatching(ctx, func(l pairedLease) bool { return l.queue == queue })
}

func (s *server) awaitMatching(ctx context.Context, matches func(pairedLease) bool) error {
	left := s.paired.startsWithin(matches)
	if left <= 0 {
		return nil
	}

	// A loop over a backlog would otherwise meet a new pair in each call, and never overtake the workers.
	s.paired.suspend()
	if clock.Sleep(ctx, left, nil) != nil {
		return raftlog.UnknownCause(ctx)
	}
	return nil
}

// awaitAhead returns once no worker can start a job that it has leased ahead from this partition, if the queue
// has been paused, replayed or deleted. The partition had stored that change by a monotonic time.
func (s *server) awaitAhead(ctx context.Context, changed time.Time) error {
	var left time.Duration
	s.view(func(st *queuestate.State) {
		left = s.paired.startsWithin(func(l pairedLease) bool { return l.revoked(st) })
	})
	if left > 0 {
		if err := clock.Sleep(ctx, left, nil); err != nil {
			return raftlog.Retry(err)
		}
	}
	return s.awaitPaused(ctx, changed)
}

// awaitPaused is awaitAhead for the paused queues, whose leases last. The state does not tell the jobs ahead from
// running ones, so it waits while a paused queue has any leases.
func (s *server) awaitPaused(ctx context.Context, paused time.Time) error {
	hasLeases := func(q *queuestate.Queue) bool { return q.Paused && q.Counts(0).Leased > 0 }
	for {
		changed := s.leader.Changed()
		var leased bool
		s.view(func(st *queuestate.State) { leased = slices.ContainsFunc(st.Queues, hasLeases) })

		left := aheadWindow - time.Since(paused)
		if !leased || left <= 0 {
			return nil
		}
		if err := clock.Sleep(ctx, left, changed); err != nil {
			return raftlog.Retry(err)
		}
	}
}
