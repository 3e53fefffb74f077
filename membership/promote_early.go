package membership

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
)

// An ordinary promotion waits for the learner's next request, and for PromoteAfter under a new leader.
// That keeps the vote from a node that dies right after it has joined, which matters because two voters
// stop if either fails. A change that ends with three or more voters, all of which respond, needs no such wait:
// the cluster survives the death of any one learner, during the change and after it. Such a promotion is called early.
//
// Two learners do die together if they run the same faulty build. So a learner asks early only once its program
// has shown that it can start; see PromoterConfig.Awaited.
//
// The learners request it with a method of their own. A leader could not tell an ordinary request that
// comes early from one that is due, and would promote a single learner.

const (
	// earlyVoters is the least number of voters after an early promotion.
	earlyVoters = 3

	// A learner asks every earlyEvery, for earlyFor after each change of the learners. That must outlast the time
	// that a program takes to show that it can start.
	earlyEvery = 25 * time.Millisecond
	earlyFor   = 4 * time.Second
	// earlyRequestLasts is how long a request shows that its sender is alive. It is short, so that
	// a node that has died is not promoted together with the next one that joins.
	earlyRequestLasts = 200 * time.Millisecond
	// earlyContact is how recently each voter must have responded to the leader.
	earlyContact = time.Second
)

// earlyVotes returns the learners that can bring the cluster to three voters now, in one change, or nil.
// If it has that many, it returns at most one.
func earlyVotes(f *Facts) []*Known {
	if ok, _ := f.canChangeConf(); !ok || f.Version < since.EarlyVotes {
		return nil
	}

	missing := max(earlyVoters-len(f.Conf.Voters), 1)
	if len(f.Conf.Voters)+missing > f.Rules.MaxVoters {
		return nil
	}

	// PromoteAfter is the time for the leader's first call to a learner, and that call has succeeded.
	waited := *f
	waited.LedFor = max(f.LedFor, f.Rules.PromoteAfter)

	var learners []*Known
	for i := range f.Members {
		k := &f.Members[i]
		responds := k.Self || (f.alive(k) && k.Idle <= earlyContact)
		if k.Seat == SeatVoter && (!responds || k.Liveness.Draining()) {
			return nil // the majority could come to depend on a new voter
		}

		ordinary := k.Liveness.Replaces == 0 && !k.Liveness.Disposable // the others have rules of their own
		if why, _ := waited.ineligible(k); why == 0 && ordinary && k.reached && k.asksEarly {
			learners = append(learners, k)
		}
	}

	if len(learners) < missing {
		return nil
	}
	return learners[:missing]
}

// promoteEarly handles k's request for an early promotion.
func (s *Steward) promoteEarly(ctx context.Context, k *Known) Reply {
	s.mu.Lock()
	if s.mu.leader != nil {
		s.mu.leader.earlyRequests[k.Node] = s.now()
	}
	s.mu.Unlock()

	var learners []*Known
	err := s.changeConf(ctx, func(f *Facts) *raftlog.Change {
		if learners = earlyVotes(f); learners == nil {
			return nil
		}

		var c raftlog.Change
		for _, l := range learners {
			c.Voters = append(c.Voters, l.Replica)
		}
		return &c
	})

	if err == nil { // otherwise the learners ask again
		for _, l := range learners {
			s.reportPromoted(l)
		}
	}
	return s.accepted(k.Member, StatusStaged, "", false) // the learner sees the result in its own replica
}

// earlyRequests decides when a learner requests an early promotion.
type earlyRequests struct {
	learners []raftlog.ReplicaID // as last seen
	until    time.Time           // monotonic
	voted    bool                // the replica has been a voter
}

// due reports whether the replica self should ask now.
func (e *earlyRequests) due(conf raftlog.ConfState, self raftlog.ReplicaID, now time.Time) bool {
	if !slices.Equal(conf.Learners, e.learners) {
		e.learners = conf.Learners
		e.until = now.Add(earlyFor)
	}

	// A node that has lost its vote may have been flapping.
	seat := SeatOf(conf, self)
	e.voted = e.voted || seat == SeatVoter

	canGrow := len(conf.Voters)+len(conf.Learners) >= earlyVoters
	return canGrow && seat == SeatLearner && !e.voted && now.Before(e.until)
}

// pause waits until the next ordinary request is due, and requests an early promotion meanwhile.
// It returns the cause of ctx if that ends first.
func (p *Promoter) pause(ctx context.Context) error {
	end := time.Now().Add(p.cfg.Every)
	for time.Now().Before(end) {
		_, changed := p.cfg.Leader() // on a metastore.Store, this also signals a new configuration
		wait := time.Until(end)

		if p.cfg.Awaited != nil && p.early.due(p.cfg.Conf(), p.cfg.Replica, time.Now()) {
			if p.cfg.Awaited() {
				// The ordinary request reports what stands in the way. A leader of an older release refuses this one.
				_, _ = p.cfg.callLeader(ctx, p.cfg.Timeout, methodPromoteEarly, p.cfg.Says.encode())
			}
			wait = min(time.Until(end), earlyEvery)
		}

		if err := clock.Sleep(ctx, wait, changed); err != nil {
			return err
		}
	}
	return nil
}
