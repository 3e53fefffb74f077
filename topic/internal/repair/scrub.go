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
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/local"
)

// The scrubber looks for bytes of the logs on this node, those of partitions and that of
// the metadata (scrub_metadata.go), that are not what was written: all of them every
// Config.VerifyInterval, and at once where a read has met
// some. It writes them again from another replica. Until that succeeded the range is
// refused to who reads it, here and as a fill, and the replica hands leadership over
// (raftlog.Group.SetDamaged); it goes on voting and acknowledging, for what that
// rests on is in the journal and the table.
//
//	     verified: nothing to do
//	       │
//	a read ├──► suspect ──► healed                          told: repaired
//	       │      │  ▲
//	round ─┘      ▼  │ no other replica could give it       told: damaged
//	             ill ┘ (pauses grow to half a minute)
//
// It has one goroutine. What it reads in rounds is paced by
// Config.VerifyBytesPerSecond, what it gets by Config.FillBytesPerSecond.
type scrubber struct {
	*Repairer
	every time.Duration     // between rounds
	round []*local.Replica  // still to be verified in this round
	r     *local.Replica    // that is being verified
	v     *storage.Verifier // of it
	due   time.Time         // of the next round
	rest  time.Duration     // after each scrubBatch logs of this round
	wake  time.Time         // end of the current rest
	batch int               // logs started since the last rest
	pace  *clock.Pacer
	ill   map[*local.Replica]*illness
}

// illness is a replica whose log is damaged, or may be.
type illness struct {
	segments []storage.Index // first entries
	pause    time.Duration
	at       time.Time // of the next try
}

// suspects are replicas of which a read was refused, with the first entries of the
// segments.
type suspects struct {
	notify.Signal
	lock sync.Mutex
	all  map[*local.Replica][]storage.Index
}

// scrubStep is about how much is read at a time.
const scrubStep = 128 << 10

// A small log costs more to open than to read. A round therefore rests after every
// scrubBatch logs, for at most maxRest and at most a quarter of its interval in total.
const scrubBatch, maxRest = 32, 10 * time.Second

// firstRound is when the first round begins, behind what a start has to do.
const firstRound = time.Minute

// Suspect notes that a read of a replica's log met damage. It is called by readers.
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
	s := &scrubber{Repairer: rp, every: interval, ill: map[*local.Replica]*illness{}, pace: &clock.Pacer{Clock: rp.Env.Clock, Rate: bytesPerSecond}}
	s.due = s.Env.Clock.Now().Add(firstRound)
	clock.Loop(s.Env.Life, s.Env.Clock, nil, func() clock.Wake {
		for s.Env.Life.Err() == nil {
			_, reopened := s.Env.Meta.Leader() // closed when a snapshot has replaced the log, too
			s.Metadata()                       // so that it is told of reads from now on
			suspected := s.suspected.Wait()
			s.admit()
			if wait := min(s.heal(), s.verify()); wait > 0 {
				return clock.Wake{After: wait, On: suspected, Or: reopened}
			}
		}
		return clock.Wake{}
	})
}

// admit takes over what readers met.
func (s *scrubber) admit() {
	s.suspected.lock.Lock()
	all := s.suspected.all
	s.suspected.all = nil
	s.suspected.lock.Unlock()
	for r, segments := range all {
		i := s.ill[r]
		if i == nil {
			i = &illness{}
			s.ill[r] = i
		}
		for _, first := range segments {
			if !slices.Contains(i.segments, first) {
				i.segments = append(i.segments, first)
			}
		}
	}
}

// firstHeal and lastHeal bound the pause between two tries: each reads a segment.
const firstHeal, lastHeal = 50 * time.Millisecond, 30 * time.Second

// idle is how long the scrubber waits if nothing is due.
const idle = time.Hour

// heal tries to repair what is due, and returns when it is to be called again.
func (s *scrubber) heal() time.Duration {
	next := idle
	for r, i := range s.ill {
		if !s.has(r) || r.Failed() != nil || r.Ending.Load() {
			delete(s.ill, r) // it is opened again, or gone
			continue
		}
		if wait := i.at.Sub(s.Env.Clock.Now()); wait > 0 {
			next = min(next, wait)
			continue
		}
		i.segments = slices.DeleteFunc(i.segments, func(first storage.Index) bool {
			return s.Env.Life.Err() == nil && s.healSegment(r, first) == nil
		})
		if len(i.segments) == 0 {
			s.sound(r)
			delete(s.ill, r)
			continue
		}
		i.pause = backoff.Next(i.pause, firstHeal, lastHeal)
		i.at = s.Env.Clock.Now().Add(i.pause)
		next = min(next, i.pause)
	}
	return next
}

// healSegment verifies a segment, and repairs what is not right.
func (s *scrubber) healSegment(r *local.Replica, first storage.Index) error {
	v := s.verifier(r, first)
	begin, last := v.Segment(), storage.Index(0)
	for v.Segment() == begin {
		n, err := v.Step(scrubStep)
		s.Verified.Add(uint64(n))
		var damage *storage.DamageError
		switch {
		case errors.As(err, &damage):
			if v.Next() == last { // it was written, and is not there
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
			return nil // its end
		}
		if s.Env.Life.Err() != nil {
			return raftlog.ErrClosed
		}
	}
	return nil
}

// repair gets what is damaged at the verifier's place from another replica.
func (s *scrubber) repair(r *local.Replica, v *storage.Verifier, damage *storage.DamageError) error {
	s.damaged(r, v.Next(), damage)
	n, err := s.Repairer.repair(s.Env.Life, s.patient(r), r.Group.Log(), v)
	if r.Repaired.Add(n); err == nil || s.Env.Life.Err() != nil || errors.Is(err, storage.ErrCompacted) || errors.Is(err, storage.ErrClosed) {
		return err
	}
	reason := fmt.Errorf("%w; no other replica has given it: %w", damage, err)
	if s.ill[r].pause == 0 {
		r.Logger(s.Env.Logger).Error("some of a replica's log is damaged, and no other replica could give it yet", zap.Error(reason))
		s.OnDamage(r, v.Next(), reason)
	}
	s.damaged(r, v.Next(), reason)
	r.Group.SetDamaged(true)
	return err
}

// damaged shows what is known of a damage.
func (s *scrubber) damaged(r *local.Replica, entry storage.Index, reason error) {
	if r.Damage.Load() == nil {
		s.Damages.Add(1)
		r.Logger(s.Env.Logger).Warn("some of a replica's log is not what was written: getting it from another replica", zap.Error(reason))
		defer s.OnDamage(r, entry, reason)
	}
	r.Damage.Store(&local.Damage{Reason: reason, Entry: entry})
}

// sound notes that all that was damaged is right.
func (s *scrubber) sound(r *local.Replica) {
	was := r.Damage.Swap(nil)
	r.Group.SetDamaged(false)
	if was == nil {
		return
	}
	r.Logger(s.Env.Logger).Info("a replica's log is whole again", zap.Int64("bytes", r.Repaired.Load()))
	s.OnDamage(r, was.Entry, nil)
	r.Repaired.Store(0)
}

func (s *scrubber) patient(r *local.Replica) Target {
	leader, _ := r.Leader()
	return Target{Address: r.Address, Group: r.Where().Group, Replica: r.ID, Others: s.Env.Others(r.Where(), leader)}
}

// verify reads on in the round, and returns when it is to be called again.
func (s *scrubber) verify() time.Duration {
	now := s.Env.Clock.Now()
	if s.v == nil && s.batch >= scrubBatch {
		s.batch, s.wake = 0, now.Add(s.rest)
	}
	if wait := s.wake.Sub(now); wait > 0 && wait <= s.rest {
		return wait
	}
	if s.v == nil && !s.pick(now) {
		return max(s.due.Sub(now), time.Millisecond)
	}
	n, err := s.v.Step(scrubStep)
	s.Verified.Add(uint64(n))
	var damage *storage.DamageError
	switch {
	case errors.As(err, &damage):
		s.Suspect(s.r, s.v.Segment())
		if !s.v.Skip() {
			s.v = nil
		}
	case err == nil && n == 0:
		if !s.r.IsMetadata() {
			s.aside(s.r)
			s.audit(s.r)
		}
		s.v = nil
	case err != nil:
		s.v = nil
	}
	return max(s.pace.Due(now, int(n))-clock.PaceSlack, 0)
}

// aside looks at a replica's newest side file, which is read when it is opened next.
func (s *scrubber) aside(r *local.Replica) {
	switch n, err := s.mendAside(s.Env.Life, s.patient(r), r.Group.Log()); {
	case n > 0:
		s.Damages.Add(1)
		r.Logger(s.Env.Logger).Warn("the producers' state beside a replica's log was not what was written: it was made again", zap.Int64("bytes", n))
	case err != nil && s.Env.Life.Err() == nil:
		r.Logger(s.Env.Logger).Error("the producers' state beside a replica's log is not what was written, and could not be made again", zap.Error(err))
	}
}

// pick takes the next replica of the round, or begins one that is due.
func (s *scrubber) pick(now time.Time) bool {
	if len(s.round) == 0 {
		if now.Before(s.due) {
			return false
		}
		s.due = now.Add(s.every)
		if r := s.Metadata(); r != nil {
			s.round = append(s.round, r)
		}
		s.round = append(s.round, s.Env.Replicas.All()...)
		s.batch, s.rest = 0, min(maxRest, s.every/4/time.Duration(1+len(s.round)/scrubBatch))
	}
	for len(s.round) > 0 {
		s.r, s.round = s.round[0], s.round[1:]
		if s.has(s.r) {
			s.v = s.verifier(s.r, 0)
			s.batch++
			return true
		}
	}
	s.r = nil
	return false
}

// has reports whether a replica is the one that is open.
func (s *scrubber) has(r *local.Replica) bool {
	if r.IsMetadata() {
		return s.Metadata() == r
	}
	return s.Env.Replicas.Get(r.Address) == r
}

// verifier reads a replica's log from a segment on, and notes the digests.
func (s *scrubber) verifier(r *local.Replica, first storage.Index) *storage.Verifier {
	v := r.Group.Log().Verify(first)
	if !r.IsMetadata() { // only the audit uses and prunes digests, and it skips the metadata log
		v.OnSealed = r.Sums.Note
	}
	return v
}
