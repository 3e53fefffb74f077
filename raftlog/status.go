package raftlog

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// Role is what a replica is in its group, in KRaft's words. The variable transitions has
// the table of its changes.
type Role uint8

const (
	// RoleUnattached votes and knows no leader.
	RoleUnattached Role = iota + 1
	// RoleProspective asks whether it could win an election; term and vote are
	// untouched (pre-vote).
	RoleProspective
	// RoleCandidate has raised the term and asks for votes.
	RoleCandidate
	// RoleFollower votes and follows a leader.
	RoleFollower
	// RoleLeaderStarting won the election and has not yet committed an entry of
	// its term: it shows no high watermark and answers no reads.
	RoleLeaderStarting
	// RoleLeaderActive has committed in its term.
	RoleLeaderActive
	// RoleResigned takes no part any more until it is opened again: it failed.
	RoleResigned
	// RoleObserver replicates and does not vote: a learner, or not yet known to
	// its own configuration.
	RoleObserver
	// RoleRemoved applied the change that took it out of its group, or was told
	// of it.
	RoleRemoved

	numRoles = int(RoleRemoved)
)

func (r Role) String() string {
	names := [...]string{"none", "unattached", "prospective", "candidate", "follower",
		"leader-starting", "leader-active", "resigned", "observer", "removed"}
	if int(r) < len(names) {
		return names[r]
	}
	return fmt.Sprintf("role(%d)", uint8(r))
}

// IsLeader reports whether the replica leads, active or not.
func (r Role) IsLeader() bool { return r == RoleLeaderStarting || r == RoleLeaderActive }

// Status is a snapshot of one replica's view of its group.
type Status struct {
	Group   GroupID
	Replica ReplicaID
	Role    Role
	Failed  error // why it is RoleResigned (*GroupFailedError), else nil
	Term    Term
	Vote    ReplicaID // 0: none in this term
	Leader  ReplicaID // 0: none known
	// Transferee is to become the leader; the leader refuses proposals until it
	// is or gives up. 0: none.
	Transferee ReplicaID

	// SinceLeader counts ticks since the leader was last heard from; 0 on the
	// leader, negative if none was in this process.
	SinceLeader int

	LogStart Index // the log holds entries above it
	Commit   Index // known to be committed: the high watermark, once Readable
	Applied  Index // applied, and in the log
	Durable  Index // last entry that is durable here
	Last     Index // last entry of the log

	// Readable: the applied index may be shown to readers. Not so on a leader
	// that has not committed in its term, nor on a replica that was restarted
	// and not yet taught by a leader of the current term, or that has not yet
	// applied again all that it may have shown before.
	Readable bool

	Conf ConfState // as of Applied; not to be changed
	// ConfIndex is the entry that made Conf; 0 if that was applied before this
	// process began.
	ConfIndex Index
	// ConfPending, of a leader: its log has, or may have, a change that is not
	// applied.
	ConfPending bool
	// ConfSafe, of a leader: Conf is not joint, and a quorum of it has durably
	// committed the entry that made it. Whoever was removed may be shut down.
	ConfSafe bool
	// Unsettled, of a leader: the voters of Conf that have not, as far as it knows.
	// A voter that loses its disk before that may take the change with it.
	Unsettled []ReplicaID // not to be changed
	// Settled, of a leader: there are none.
	Settled bool

	Progress []Progress // leader only: one per replica of Conf, itself included, by id

	unsettled int // how many voters are
}

// Progress is what a leader knows of a replica.
type Progress struct {
	Replica ReplicaID
	Learner bool
	Match   Index // durable there
	Next    Index // the next to be sent
	// SinceContact and SinceCaughtUp count ticks since the replica was last
	// heard from, and since it last acknowledged the then end of the log.
	// Negative: never in this term of leadership. 0 for the leader itself.
	SinceContact  int
	SinceCaughtUp int
}

// changed reports whether observers of s should hear of t.
func (s *Status) changed(t *Status) bool {
	return s.Role != t.Role || s.Term != t.Term || s.Vote != t.Vote || s.Leader != t.Leader ||
		s.Transferee != t.Transferee || s.Readable != t.Readable ||
		s.ConfIndex != t.ConfIndex || s.ConfPending != t.ConfPending || s.ConfSafe != t.ConfSafe ||
		s.unsettled != t.unsettled
}

// transitions is the whole table of role changes, a row per role, R29:
//
//	from \ to         unatt prosp cand  foll  start activ resig obsrv remvd
//	unattached              T     N     L                 F     D     C
//	prospective       V           Q     L                 F     D     C
//	candidate         V     T           L     W           F     D     C
//	follower          V     T     N                       F     D     C
//	leader-starting   V                 L           K     F     D     C
//	leader-active     V                 L                 F     D     C
//	resigned
//	observer          P     P     N     P                 F           C
//	removed                                               F
//
//	T  the election timeout passed                 V  a higher term, a lost vote, a lost quorum, a leader forgotten
//	Q  a quorum would vote for it                  L  a leader of this or a higher term spoke
//	W  a quorum voted for it                       K  an entry of its own term was committed
//	N  a leader handed over                        C  the change that removes it was applied, or it was told so
//	D  it was demoted to a learner                 P  it was promoted, or learnt that it is a voter
//	F  it failed, or its node did
//
// Not in the table, on purpose: a leader of a term never becomes a candidate
// or a follower of the same term's other leader; nobody leads without having
// been a candidate; a resigned or removed replica comes back only by being
// opened again, or never. Resign has no role of its own: whoever resigned leads
// in name alone until another one does, or a quorum no longer answers.
var transitions = [numRoles + 1][]Role{
	RoleUnattached:     {RoleProspective, RoleCandidate, RoleFollower, RoleResigned, RoleObserver, RoleRemoved},
	RoleProspective:    {RoleUnattached, RoleCandidate, RoleFollower, RoleResigned, RoleObserver, RoleRemoved},
	RoleCandidate:      {RoleUnattached, RoleProspective, RoleFollower, RoleLeaderStarting, RoleResigned, RoleObserver, RoleRemoved},
	RoleFollower:       {RoleUnattached, RoleProspective, RoleCandidate, RoleResigned, RoleObserver, RoleRemoved},
	RoleLeaderStarting: {RoleUnattached, RoleFollower, RoleLeaderActive, RoleResigned, RoleObserver, RoleRemoved},
	RoleLeaderActive:   {RoleUnattached, RoleFollower, RoleResigned, RoleObserver, RoleRemoved},
	RoleResigned:       {},
	RoleObserver:       {RoleUnattached, RoleProspective, RoleCandidate, RoleFollower, RoleResigned, RoleRemoved},
	RoleRemoved:        {RoleResigned},
}

// LegalTransition reports whether a replica's role may change so between two
// looks at it, with any number of messages and at most one tick between them.
func LegalTransition(from, to Role) bool {
	if from == to {
		return true
	}
	if int(from) >= len(transitions) {
		return false
	}
	for _, r := range transitions[from] {
		if r == to {
			return true
		}
	}
	return false
}

// ElectionTimeout returns the configured election timeout, as a duration and in
// the ticks that Status and Progress count.
func (h *Host) ElectionTimeout() (timeout time.Duration, ticks int) {
	return time.Duration(h.cfg.ElectionTicks) * h.cfg.Tick, h.cfg.ElectionTicks
}

// statusStale reports whether the published status of g needs a refresh in this
// tick although nobody asked for it. Without one, an infrequent reader such as a
// metrics scrape would see the state as of its previous read. Idle groups take
// turns, each once per election timeout.
func (l *loop) statusStale(g *Group) bool {
	s := g.status.Load()
	return (l.ticks+g.loop.place)%l.h.cfg.ElectionTicks == 0 || s.Last != g.loop.core.last ||
		slices.ContainsFunc(s.Progress, func(p Progress) bool { return p.Match < s.Last })
}

// publishedStatus is a status as stored by the loop for other goroutines.
type publishedStatus struct {
	Status
	nap *nap // nil if the replica was awake
}

func (l *loop) publishStatus(g *Group) {
	g.status.Store(&publishedStatus{g.loop.core.Status(), g.loop.sleep.nap})
}

// loadStatus returns the published status, adjusted for the time spent asleep.
func (g *Group) loadStatus() Status {
	p := g.status.Load()
	s := p.Status
	if p.nap != nil {
		p.nap.age(&s, int(g.host.ticks.Load()))
	}
	return s
}

// Status is a snapshot. Progress costs an allocation on a leader.
func (c *Core) Status() Status {
	s := c.now()
	if s.Role.IsLeader() {
		s.Progress = c.progress()
		c.unsettled(func(r ReplicaID) {
			if !slices.Contains(s.Unsettled, r) {
				s.Unsettled = append(s.Unsettled, r)
			}
		})
	}
	return s
}

func (c *Core) now() Status {
	s := Status{
		Group: c.state.Group, Replica: c.self, Role: c.role(), Failed: c.failed,
		Term: c.hard.Term, Vote: c.hard.Vote, Leader: ReplicaID(c.soft.Lead), Transferee: c.proposals.transferee,
		LogStart: c.tail.start, Commit: c.hard.Commit, Applied: c.applied, Durable: c.tail.last(), Last: c.last,
		Conf: c.conf, ConfIndex: c.confIndex, ConfPending: c.confPending(), ConfSafe: c.confSafe(),
	}
	if s.SinceLeader = -1; c.isLeader() {
		c.unsettled(func(ReplicaID) { s.unsettled++ })
		s.SinceLeader, s.Settled = 0, s.unsettled == 0
	} else if c.leaderHeard != 0 {
		s.SinceLeader = c.ticks - c.leaderHeard
	}
	if c.retired {
		s.Leader = 0
	}
	switch s.Role {
	case RoleLeaderActive:
		s.Readable = true
	case RoleLeaderStarting, RoleResigned:
	default:
		// What this replica showed in an earlier life was durable here. It may
		// have forgotten that it was committed, so all of it comes first.
		s.Readable = c.taught && c.applied >= c.doubt
	}
	return s
}

func (c *Core) role() Role {
	switch {
	case c.failed != nil:
		return RoleResigned
	case c.removed:
		return RoleRemoved
	case c.leaderActive():
		return RoleLeaderActive
	case c.isLeader():
		return RoleLeaderStarting
	case !votes(c.conf, c.self):
		return RoleObserver
	case c.soft.RaftState == raft.StateCandidate:
		return RoleCandidate
	case c.soft.RaftState == raft.StatePreCandidate:
		return RoleProspective
	case c.soft.Lead != raft.None:
		return RoleFollower
	default:
		return RoleUnattached
	}
}

// progress lists what the leader knows of each replica, by id.
func (c *Core) progress() []Progress {
	var out []Progress
	c.guard("progress", func() error {
		c.node.WithProgress(func(id uint64, typ raft.ProgressType, pr tracker.Progress) {
			p := Progress{
				Replica: ReplicaID(id), Learner: typ == raft.ProgressTypeLearner,
				Match: Index(pr.Match), Next: Index(pr.Next),
			}
			if p.Replica != c.self {
				p.SinceContact, p.SinceCaughtUp = c.contacts.since(p.Replica, c.ticks)
			}
			out = append(out, p)
		})
		return nil
	})
	slices.SortFunc(out, func(a, b Progress) int { return cmp.Compare(a.Replica, b.Replica) })
	return out
}
