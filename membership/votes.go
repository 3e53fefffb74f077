package membership

import (
	"slices"

	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/internal/zones"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Standby returns the next change that moves a vote to where it protects the quorum better, or
// nil if none is due. A standby is a learner that waits for a vote. In order of priority:
//
//   - A voter that is dead and has had no raft contact for VotePasses, or that is disposable and
//     stopping, passes its vote to a standby. Without one, it loses its vote if the others then
//     survive one more failure, or if it is disposable.
//   - On a stele.Node, disposable voters yield until two or more fixed members have a majority.
//   - A standby takes the vote of a member whose zone has at least two more votes than its own.
//   - Two standbys are promoted together if one alone would give a zone half of the votes.
//   - A disposable voter is demoted if its zone has half of the votes.
//
// Voters are demoted, not removed, so one that only seemed dead is promoted again. No change
// leaves fewer than three voters. Each is an ordinary raft configuration change, which needs a
// majority of the present voters: only one side of a network split can make it.
func Standby(f *Facts) *raftlog.Change {
	if ok, _ := f.canChangeConf(); !ok || !f.Leads {
		return nil
	}

	for _, rule := range []func() *raftlog.Change{f.relieveVoter, f.anchorVotes, f.spreadVotes, f.promotePair, f.demoteCrowded} {
		if c := rule(); c != nil && f.quorum(f.confAfter(*c), f.alive) {
			return c
		}
	}
	return nil
}

// relieveVoter takes the vote from a member on which the quorum can no longer count.
func (f *Facts) relieveVoter() *raftlog.Change {
	for _, k := range f.otherVoters() {
		longDead := k.Liveness.Dead && k.Idle >= f.Rules.VotePasses
		if !longDead && !k.stopping() {
			continue
		}
		if s := f.votingSuccessor(k); s != nil && f.alive(s) {
			continue // its vote is kept for the new incarnation of the same node
		}

		if s := f.standbyFor(k); s != nil {
			return passVote(k, s)
		}

		// Four voters need a majority of three, as five do, so that step helps only on the way to three.
		// The rules for zones may continue it among disposable members.
		reliable := f.reliableVoters()
		lowersMajority := reliable/2 < len(f.Conf.Voters)/2
		if reliable >= f.fewestVoters() && (lowersMajority || k.Liveness.Disposable) {
			return demote(k)
		}

		// Two that stay keep a majority only among three voters.
		if k.stopping() && reliable > f.fewestVoters()/2 && len(f.Conf.Voters) > f.fewestVoters() {
			return demote(k)
		}
	}
	return nil
}

// anchorVotes takes a vote from a disposable member while the fixed ones could have a majority, but do not.
func (f *Facts) anchorVotes() *raftlog.Change {
	if !f.exposed(f.Conf) || !f.votersSteady() {
		return nil
	}

	// The initial members of a fleet mark themselves disposable one by one, and the last are no fixed nodes.
	// A vote that was taken for their sake would not return before the end of its member's probation.
	if !f.enoughFixed(func(k *Known) bool { return !k.Liveness.Disposable && !k.Standing.Unmarked }) {
		return nil
	}

	// A member of an older release would ask for its vote again, and get it.
	voters := slices.DeleteFunc(f.otherVoters(), func(k *Known) bool { return !k.Standing.Managed || k.Standing.Unknown })
	if len(voters) == 0 {
		return nil
	}
	k := slices.MaxFunc(voters, func(a, b *Known) int { return f.votesIn(a.Zone, f.Conf) - f.votesIn(b.Zone, f.Conf) })

	if s := f.standbyFor(k); s != nil && !s.Liveness.Disposable {
		return passVote(k, s)
	}
	if len(f.Conf.Voters) > f.fewestVoters() {
		return demote(k)
	}
	return nil
}

// exposed reports whether c has no majority without its disposable voters, although there are enough
// fixed members to form one.
func (f *Facts) exposed(c raftlog.ConfState) bool {
	fixed := func(k *Known) bool { return !k.Liveness.Disposable }
	return f.enoughFixed(fixed) && !f.quorum(c, fixed)
}

// enoughFixed reports whether the available members that count as fixed could form a majority.
func (f *Facts) enoughFixed(fixed func(*Known) bool) bool {
	available := 0
	for i := range f.Members {
		k := &f.Members[i]
		if l := k.Liveness; fixed(k) && !l.Observer && !l.Down() && !l.Draining() {
			available++
		}
	}
	return available > f.fewestVoters()/2
}

// mayTakeVote reports whether the standby s may take k's vote for the sake of zones.
func (f *Facts) mayTakeVote(s, k *Known) bool {
	after := f.confAfter(*passVote(k, s))
	if s.Liveness.Disposable && !k.Liveness.Disposable && f.exposed(after) {
		return false
	}

	// A new member may vanish, which only a certain gain is worth.
	return !s.Standing.Probation || (f.indispensableZone(f.Conf) != "" && f.indispensableZone(after) == "")
}

// spreadVotes moves a vote to a zone with at least two fewer. Each such move makes the spread
// strictly more even, so votes cannot move back and forth.
func (f *Facts) spreadVotes() *raftlog.Change {
	for _, s := range f.surplusStandbys() {
		for _, k := range f.otherVoters() {
			if f.votesIn(k.Zone, f.Conf)-f.votesIn(s.Zone, f.Conf) >= 2 && f.mayTakeVote(s, k) {
				return passVote(k, s)
			}
		}
	}
	return nil
}

// promotePair goes from three voters to five without passing through four, two of which would
// share one of three zones.
func (f *Facts) promotePair() *raftlog.Change {
	if len(f.Conf.Voters)+2 > f.Rules.MaxVoters {
		return nil
	}

	standbys := slices.DeleteFunc(f.surplusStandbys(), func(s *Known) bool { return s.Standing.Probation })
	for i, a := range standbys {
		for _, b := range standbys[:i] {
			c := raftlog.Change{Voters: []raftlog.ReplicaID{b.Replica, a.Replica}}
			after := f.confAfter(c)
			exposes := (a.Standing.Managed || b.Standing.Managed) && f.exposed(after)
			if f.indispensableZone(after) == "" && !exposes {
				return &c
			}
		}
	}
	return nil
}

// demoteCrowded takes back a vote that voteWithheld would not grant now, as after a fifth voter has left.
func (f *Facts) demoteCrowded() *raftlog.Change {
	zone := f.indispensableZone(f.Conf)
	if zone == "" || !f.votersSteady() || len(f.Conf.Voters) <= f.fewestVoters() {
		return nil
	}

	for _, k := range f.otherVoters() {
		if k.Zone == zone && k.Liveness.Disposable {
			return demote(k)
		}
	}
	return nil
}

// voteWithheld returns why the learner k gets no additional vote, or "". Only
// disposable members are held back, because programs may wait for the vote of any other.
func (f *Facts) voteWithheld(k *Known) (why string) {
	if !k.Liveness.Disposable || len(f.Conf.Voters) < f.fewestVoters() {
		return ""
	}

	after := f.confAfter(raftlog.Change{Voters: []raftlog.ReplicaID{k.Replica}})
	switch zone := f.indispensableZone(after); {
	case zone != "":
		return "with its vote, the loss of zone " + zone + " would stop the cluster"
	case k.stopping():
		return "it is stopping"
	case k.Standing.Probation:
		return "a disposable member gets an additional vote once it has stayed up for " + units.FormatDuration(standing.Probation)
	case k.Standing.Managed && f.exposed(after):
		return "with its vote, the members that are not disposable would have no majority"
	}
	return ""
}

// leaderShouldResign reports whether the leader is a stopping disposable member that has passed on
// the votes that it can. It does that first, because its successor promotes none for PromoteAfter.
func (f *Facts) leaderShouldResign(self *Known) bool {
	ok, _ := f.canChangeConf()
	return ok && f.Leads && self.stopping() && f.reliableVoters() > 0 && Standby(f) == nil
}

// standbys returns the members that are eligible for promotion and have requested it, the oldest
// first. It skips new incarnations that will take over their predecessor's vote.
func (f *Facts) standbys() (all []*Known) {
	for i := range f.Members {
		k := &f.Members[i]
		if why, _ := f.ineligible(k); why != 0 || k.Abstains || k.Silent > f.Rules.DeadAfter {
			continue
		}
		if old := f.member(k.Liveness.Replaces); old != nil && old.Seat == SeatVoter {
			continue
		}
		all = append(all, k)
	}
	return all
}

// standbyFor returns the standby to take k's vote, or nil. It prefers one that stays, then one that keeps
// the majority on fixed members, then the zones with the fewest other votes, and then the oldest.
func (f *Facts) standbyFor(k *Known) *Known {
	// A stopping standby only helps a member to leave. Between two that cannot, the vote would go back and forth.
	standbys := slices.DeleteFunc(f.standbys(), func(s *Known) bool { return s.stopping() && !k.Liveness.Draining() })
	if len(standbys) == 0 {
		return nil
	}

	others := f.confAfter(*demote(k))
	rank := func(s *Known) []int {
		exposes := s.Liveness.Disposable && f.exposed(f.confAfter(*passVote(k, s)))
		return []int{oneIf(s.stopping()), oneIf(exposes), f.votesIn(s.Zone, others), oneIf(s.Standing.Probation)}
	}
	return slices.MinFunc(standbys, func(a, b *Known) int { return slices.Compare(rank(a), rank(b)) })
}

func oneIf(condition bool) int {
	if condition {
		return 1
	}
	return 0
}

// surplusStandbys returns the standbys with which the spread over zones may be improved now. Those
// that Promote will accept anyway are left to it, and one without a zone may yet announce it.
func (f *Facts) surplusStandbys() []*Known {
	if !f.votersSteady() {
		return nil
	}

	return slices.DeleteFunc(f.standbys(), func(s *Known) bool {
		voteDue := len(f.Conf.Voters) < f.Rules.MaxVoters && f.voteWithheld(s) == ""
		return voteDue || s.Zone == "" || s.stopping()
	})
}

// votersSteady reports whether all voters respond and know the configuration. A change for the
// sake of zones is not urgent, and must not take a live voter's vote during an outage.
func (f *Facts) votersSteady() bool {
	silent := func(k *Known) bool { return k.Idle > f.Rules.CaughtUpWithin }
	return f.settled() && f.reliableVoters() == len(f.Conf.Voters) && !slices.ContainsFunc(f.otherVoters(), silent)
}

// otherVoters returns the voters except the leader, which does not demote itself.
func (f *Facts) otherVoters() (all []*Known) {
	for i := range f.Members {
		if k := &f.Members[i]; k.Seat == SeatVoter && !k.Self {
			all = append(all, k)
		}
	}
	return all
}

// reliableVoters counts the voters that are alive and not about to stop.
func (f *Facts) reliableVoters() (n int) {
	for i := range f.Members {
		k := &f.Members[i]
		if k.Seat == SeatVoter && f.alive(k) && !k.stopping() && !k.Liveness.Leaving() {
			n++
		}
	}
	return n
}

// fewestVoters is the number below which no demotion goes. Two voters stop if either fails, and
// the return of a demoted third could not help them.
func (f *Facts) fewestVoters() int { return max(3, f.Rules.MinVoters) }

func (f *Facts) votesIn(zone string, c raftlog.ConfState) int {
	return zones.Votes(f.records(), c.Voters, zone)
}

func (f *Facts) indispensableZone(c raftlog.ConfState) string {
	return zones.Indispensable(f.records(), c.Voters)
}

func (f *Facts) records() []metastore.Member {
	members := make([]metastore.Member, len(f.Members))
	for i := range f.Members {
		members[i] = f.Members[i].Member
	}
	return members
}

func demote(k *Known) *raftlog.Change {
	return &raftlog.Change{Learners: []raftlog.ReplicaID{k.Replica}}
}

func passVote(from, to *Known) *raftlog.Change {
	return &raftlog.Change{Voters: []raftlog.ReplicaID{to.Replica}, Learners: []raftlog.ReplicaID{from.Replica}}
}
