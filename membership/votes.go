package membership

import (
	"slices"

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

	for _, rule := range []func() *raftlog.Change{f.relieveVoter, f.spreadVotes, f.promotePair, f.demoteCrowded} {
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
		if !longDead && !k.Liveness.Automatic {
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
	}
	return nil
}

// spreadVotes moves a vote to a zone with at least two fewer. Each such move makes the spread
// strictly more even, so votes cannot move back and forth.
func (f *Facts) spreadVotes() *raftlog.Change {
	for _, s := range f.surplusStandbys() {
		for _, k := range f.otherVoters() {
			if f.votesIn(k.Zone, f.Conf)-f.votesIn(s.Zone, f.Conf) >= 2 {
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

	standbys := f.surplusStandbys()
	for i, a := range standbys {
		for _, b := range standbys[:i] {
			c := raftlog.Change{Voters: []raftlog.ReplicaID{b.Replica, a.Replica}}
			if f.indispensableZone(f.confAfter(c)) == "" {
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

// voteWithheld returns the zone for whose sake the learner k gets no additional vote, or "". Only
// disposable members are held back, because programs may wait for the vote of any other.
func (f *Facts) voteWithheld(k *Known) (zone string) {
	if !k.Liveness.Disposable || len(f.Conf.Voters) < f.fewestVoters() {
		return ""
	}
	return f.indispensableZone(f.confAfter(raftlog.Change{Voters: []raftlog.ReplicaID{k.Replica}}))
}

// leaderShouldResign reports whether the leader is a stopping disposable member that has passed on
// the votes that it can. It does that first, because its successor promotes none for PromoteAfter.
func (f *Facts) leaderShouldResign(self *Known) bool {
	ok, _ := f.canChangeConf()
	return ok && f.Leads && self.Liveness.Automatic && f.reliableVoters() > 0 && Standby(f) == nil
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

// standbyFor returns the standby to take k's vote, or nil: the oldest in the zones with the fewest other votes.
func (f *Facts) standbyFor(k *Known) *Known {
	standbys := f.standbys()
	if len(standbys) == 0 {
		return nil
	}

	others := f.confAfter(*demote(k))
	return slices.MinFunc(standbys, func(a, b *Known) int { return f.votesIn(a.Zone, others) - f.votesIn(b.Zone, others) })
}

// surplusStandbys returns the standbys with which the spread over zones may be improved now. Those
// that Promote will accept anyway are left to it, and one without a zone may yet announce it.
func (f *Facts) surplusStandbys() []*Known {
	if !f.votersSteady() {
		return nil
	}

	return slices.DeleteFunc(f.standbys(), func(s *Known) bool {
		voteDue := len(f.Conf.Voters) < f.Rules.MaxVoters && f.voteWithheld(s) == ""
		return voteDue || s.Zone == ""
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
		if k.Seat == SeatVoter && f.alive(k) && !k.Liveness.Automatic && !k.Liveness.Leaving() {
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
