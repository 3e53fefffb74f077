package repair

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// scrubber verifies the local partition and metadata logs every Config.VerifyInterval, and at
// once where a read has met corruption. It repairs corruption from other replicas, retrying
// with backoff.
//
// Until then, reads and log copies of the range fail, and the replica gives up leadership
// (raftlog.Group.SetDamaged). It still votes and acknowledges, since that relies on the journal
// and checkpoint table.
//
// It runs in one goroutine. Config.VerifyBytesPerSecond limits its reads, and
// Config.FillBytesPerSecond its repairs.
type scrubber struct {
	*Repairer
	every   time.Duration     // between rounds
	round   []*local.Replica  // still to be verified in this round
	r       *local.Replica    // being verified
	v       *storage.Verifier // of r
	turn    turn              // of r
	newest  *newestAudit      // of r, once v has reached the end
	began   time.Time         // of this round, perhaps in an earlier process
	due     time.Time         // of the next round
	rest    time.Duration     // after each scrubBatch logs of this round
	wake    time.Time         // end of the current rest
	batch   int               // logs started since the last rest
	pace    *clock.Pacer
	pending map[*local.Replica]*pendingRepair
	overdue *problem.Tracker

	slowUntil map[raftlog.NodeID]time.Time // see slowNodePause

	started bool // this process has begun or resumed a round
	unsaved bool
	saved   time.Time
}

// pendingRepair lists the suspect segments of a replica.
type pendingRepair struct {
	segments []storage.Index // first entries
	pause    time.Duration
	at       time.Time // next attempt
}

// suspects holds the segments, by first index, in which reads have met corruption.
type suspects struct {
	notify.Signal
	lock sync.Mutex
	all  map[*local.Replica][]storage.Index
}

// scrubStep is the approximate size of one read.
const scrubStep = 128 << 10

// A small log costs more to open than to read. A round therefore rests after every
// scrubBatch logs, for at most maxRest and at most a quarter of its interval in total.
const scrubBatch, maxRest = 32, 10 * time.Second

// firstRound delays the first round, to keep it clear of startup.
const firstRound = time.Minute

// Suspect reports that a read met corruption in the segment that starts at index first.
func (rp *Repairer) Suspect(r *local.Replica, first storage.Index) {
	s := &rp.suspected
	s.lock.Lock()
	if s.all == nil {
		s.all = map[*local.Replica][]storage.Index{}
	}
	if !slices.Contains(s.all[r], first) {
		s.all[r] = append(s.all[r], first)
	}
	s.lock.Unlock()
	s.Broadcast()
}

// Scrub verifies all logs once per interval until the manager is closed.
func (rp *Repairer) Scrub(interval time.Duration, bytesPerSecond int64) {
	s := &scrubber{
		Repairer: rp,
		every:    interval,
		pending:  map[*local.Replica]*pendingRepair{},
		pace:     &clock.Pacer{Rate: bytesPerSecond},
		overdue:  rp.Env.Problems.TrackBy(problem.Rule{Hung: problem.VerificationOverdue}),
	}
	defer s.overdue.End()

	s.began = s.loadRound()
	s.due = s.Env.Clock.Now().Add(firstRound)

	clock.Loop(s.Env.Life, nil, func() clock.Wake {
		for s.Env.Life.Err() == nil {
			_, reopened := s.Env.Meta.Leader() // also closed when a snapshot replaces the log
			s.Metadata()                       // registers for reports of corrupt reads
			suspected := s.suspected.Wait()
			s.admit()
			wait := min(s.heal(), s.verify())
			s.admit() // or a segment that verify has skipped would be saved as intact
			s.saveIfDue()
			if wait > 0 {
				return clock.Wake{After: wait, On: suspected, Or: reopened}
			}
		}
		return clock.Wake{}
	})
}

// admit turns the segments in which reads have met corruption into pending repairs.
func (s *scrubber) admit() {
	s.suspected.lock.Lock()
	all := s.suspected.all
	s.suspected.all = nil
	s.suspected.lock.Unlock()

	for r, segments := range all {
		i := s.pending[r]
		if i == nil {
			i = &pendingRepair{}
			s.pending[r] = i
		}
		for _, first := range segments {
			if !slices.Contains(i.segments, first) {
				i.segments = append(i.segments, first)
			}
		}
	}
}

// firstHeal and lastHeal bound the backoff of repairs, each of which reads a segment.
const firstHeal, lastHeal = 50 * time.Millisecond, 30 * time.Second

// idle is how long the scrubber waits if nothing is due.
const idle = time.Hour

// heal attempts the repairs that are due, and returns the time until the next.
func (s *scrubber) heal() time.Duration {
	next := idle
	for r, i := range s.pending {
		if !s.has(r) || r.Failed() != nil || r.Ending.Load() {
			delete(s.pending, r) // reopened or removed
			continue
		}
		if wait := time.Until(i.at); wait > 0 {
			next = min(next, wait)
			continue
		}

		i.segments = slices.DeleteFunc(i.segments, func(first storage.Index) bool {
			return s.Env.Life.Err() == nil && s.healSegment(r, first) == nil
		})
		if len(i.segments) == 0 {
			s.markRepaired(r)
			delete(s.pending, r)
			continue
		}

		i.pause = backoff.Next(i.pause, firstHeal, lastHeal)
		i.at = time.Now().Add(i.pause)
		next = min(next, i.pause)
	}
	return next
}

// healSegment verifies and repairs a segment.
func (s *scrubber) healSegment(r *local.Replica, first storage.Index) error {
	v := s.verifier(r, first)
	begin := v.Segment()
	last := storage.Index(0)
	for v.Segment() == begin {
		n, err := v.Step(scrubStep)
		s.Verified.Add(uint64(n))

		var damage *storage.DamageError
		switch {
		case errors.As(err, &damage):
			if v.Next() == last { // the repair did not take effect
				s.damaged(r, last, damage)
				r.Group.SetDamaged(true)
				return damage
			}

			last = v.Next()
			if err := s.repair(r, v, damage); errors.Is(err, storage.ErrCompacted) || errors.Is(err, storage.ErrClosed) {
				return nil
			} else if err != nil {
				return err
			}
		case err != nil:
			return nil // the log is closed
		case n == 0:
			return nil // the end of the log
		}

		if s.Env.Life.Err() != nil {
			return raftlog.ErrClosed
		}
	}
	return nil
}

// repair repairs the corruption at v's position, and reports a failure.
func (s *scrubber) repair(r *local.Replica, v *storage.Verifier, damage *storage.DamageError) error {
	s.damaged(r, v.Next(), damage)
	n, err := s.Repairer.repair(s.Env.Life, s.target(r), r.Group.Log(), v)
	r.Repaired.Add(n)
	if err == nil || s.Env.Life.Err() != nil || errors.Is(err, storage.ErrCompacted) || errors.Is(err, storage.ErrClosed) {
		return err
	}

	reason := fmt.Errorf("%w; no other replica could supply the data: %w", damage, err)
	if s.pending[r].pause == 0 { // only the first attempt is reported
		r.Logger(s.Env.Logger).Error("replica log is corrupt, and no other replica could supply the data yet", zap.Error(reason))
		s.OnDamage(r, v.Next(), reason)
	}
	s.damaged(r, v.Next(), reason)
	r.Group.SetDamaged(true)
	return err
}

// damaged records corruption, and reports it if it is new.
func (s *scrubber) damaged(r *local.Replica, entry storage.Index, reason error) {
	if r.Damage.Load() == nil {
		s.unsaved = true
		s.Damages.Add(1)
		r.Logger(s.Env.Logger).Warn("replica log is corrupt; repairing it from other replicas", zap.Error(reason))
		defer s.OnDamage(r, entry, reason)
	}
	r.Damage.Store(&local.Damage{Reason: reason, Entry: entry})
}

// markRepaired records that a replica has no known corruption left.
func (s *scrubber) markRepaired(r *local.Replica) {
	was := r.Damage.Swap(nil)
	r.Group.SetDamaged(false)
	if was == nil {
		return
	}
	r.Logger(s.Env.Logger).Info("repaired replica log", zap.Int64("bytes", r.Repaired.Load()))
	s.OnDamage(r, was.Entry, nil)
	r.Repaired.Store(0)
	s.unsaved = true
}

func (s *scrubber) target(r *local.Replica) Target {
	leader, _ := r.Leader()
	return Target{Address: r.Address, Group: r.Where().Group, Replica: r.ID, Others: s.Env.Others(r.Where(), leader)}
}

// verify verifies the next part of a log, and returns the time until the next call.
func (s *scrubber) verify() time.Duration {
	now := s.Env.Clock.Now()
	if s.v == nil && s.batch >= scrubBatch {
		s.batch = 0
		s.wake = now.Add(s.rest)
	}
	if wait := s.wake.Sub(now); wait > 0 && wait <= s.rest {
		return wait
	}
	if s.v == nil && !s.pick(now) {
		s.overdue.End()
		return max(s.due.Sub(now), time.Millisecond)
	}

	s.unsaved = true
	step := s.read
	if s.newest != nil {
		step = s.compare
	}
	return max(s.pace.Due(now, step())-clock.PaceSlack, 0)
}

// read checks the next frames of the current log, and returns their size.
func (s *scrubber) read() int {
	n, err := s.v.Step(scrubStep)
	s.Verified.Add(uint64(n))
	s.r.Scrubbed.Store(uint64(s.v.Segment()))
	s.noteDistance()

	// A log that grows faster than it is verified has no end. Its newer entries wait for the next round.
	atEnd := n == 0 || s.v.Next() > s.turn.until

	var damage *storage.DamageError
	switch {
	case errors.As(err, &damage):
		s.Suspect(s.r, s.v.Segment())
		if !s.v.Skip() {
			s.v = nil
		}
	case err == nil && atEnd && !s.r.IsMetadata():
		s.checkSnapshot(s.r)
		s.newest = s.beginNewest(s.r, s.v)
	case err != nil || atEnd:
		s.v = nil
	}
	return int(n)
}

// compare takes the next step in comparing the current log with other replicas, and returns the bytes read.
func (s *scrubber) compare() int {
	s.postponeOverdue() // the entries to compare are fixed, so each step is progress

	r := s.r
	if !s.newest.done() {
		return s.compareRange(r, s.newest)
	}

	wrong := s.audit(r) || s.newest.wrong
	if !wrong && s.pending[r] == nil && r.Damage.Load() != nil {
		s.markRepaired(r)
	}

	r.Scrubbed.Store(uint64(finished))
	s.v = nil
	s.newest = nil
	return 0
}

// checkSnapshot verifies and repairs a replica's newest snapshot, which the next open reads.
func (s *scrubber) checkSnapshot(r *local.Replica) {
	switch n, err := s.repairSnapshot(s.Env.Life, s.target(r), r.Group.Log()); {
	case n > 0:
		s.Damages.Add(1)
		r.Logger(s.Env.Logger).Warn("rebuilt corrupt state snapshot", zap.Int64("bytes", n))
	case err != nil && s.Env.Life.Err() == nil:
		r.Logger(s.Env.Logger).Error("failed to rebuild corrupt state snapshot", zap.Error(err))
	}
}

// pick selects the round's next replica, starting a new round if one is due.
func (s *scrubber) pick(now time.Time) bool {
	if len(s.round) == 0 && !now.Before(s.due) {
		s.beginRound(now)
	}

	for len(s.round) > 0 {
		s.r = s.round[0]
		s.round = s.round[1:]
		if s.has(s.r) {
			s.v = s.verifier(s.r, storage.Index(s.r.Scrubbed.Load()))
			s.turn = beginTurn(s.r)
			s.postponeOverdue()
			s.batch++
			return true
		}
	}
	s.r = nil
	return false
}

// beginRound lists the logs to verify. The first call continues the round of the last process, however
// old it is, so that every log has its turn. The metadata log is short, and is always included.
func (s *scrubber) beginRound(now time.Time) {
	// A round from the future was saved with a wrong clock, and must not put off the next.
	resumes := !s.started && !s.began.IsZero() && !s.began.After(now)
	if !resumes {
		s.began = now
	}
	s.started = true
	s.saved = now
	s.due = now.Add(s.every - now.Sub(s.began))
	s.slowUntil = map[raftlog.NodeID]time.Time{}

	if r := s.Metadata(); r != nil {
		r.Scrubbed.Store(0)
		s.round = append(s.round, r)
	}
	for _, r := range s.Env.Replicas.All() {
		next := s.restore(r)
		if !resumes {
			next = 0
		}
		r.Scrubbed.Store(uint64(next))
		if next != finished {
			s.round = append(s.round, r)
		}
	}

	s.batch = 0
	s.rest = min(maxRest, s.every/4/time.Duration(1+len(s.round)/scrubBatch))
}

// has reports whether r is still the open replica.
func (s *scrubber) has(r *local.Replica) bool {
	if r.IsMetadata() {
		return s.Metadata() == r
	}
	return s.Env.Replicas.Get(r.Address) == r
}

// verifier returns a verifier that starts at a segment and records digests.
func (s *scrubber) verifier(r *local.Replica, first storage.Index) *storage.Verifier {
	v := r.Group.Log().Verify(first)
	if !r.IsMetadata() { // only the comparison of partition replicas uses and prunes digests
		v.OnSealed = r.Sums.Note
	}
	return v
}
