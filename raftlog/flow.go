package raftlog

import (
	"slices"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

const (
	// maxCommitDelay bounds how long an empty append waits for one with entries.
	maxCommitDelay = 10 * time.Millisecond
	// commitDelayTick is how often waiting appends are checked.
	commitDelayTick = time.Millisecond
)

// commitPace predicts whether a leader's next entries will follow a commit so soon that
// they can carry the new commit index. The window is the time that the commit itself
// took, so waiting roughly doubles the delay for a follower's readers at worst.
type commitPace struct {
	appended  time.Time     // when entries were last sent
	committed time.Time     // of the first empty append since then; zero if there was none
	window    time.Duration // from appended to committed
	pause     time.Duration // from the previous commit to the last entries
	streaming bool          // the last entries followed the previous commit within window, so the next may too
}

func (p *commitPace) append(now time.Time) {
	if !p.committed.IsZero() {
		p.pause = now.Sub(p.committed)
		p.streaming = p.pause < p.window
	}
	p.appended = now
	p.committed = time.Time{}
}

// commit records an empty append that announces a commit. It returns whether to delay that
// append, and until when.
func (p *commitPace) commit(now time.Time) (until time.Time, wait bool) {
	if p.committed.IsZero() {
		p.committed = now
		p.window = min(now.Sub(p.appended), maxCommitDelay)
	}
	until = p.committed.Add(p.window)
	return until, p.streaming && now.Before(until)
}

// groupCommits holds one group's delayed commit announcements, which are empty appends.
type groupCommits struct {
	pace    commitPace
	delayed []delayedCommit // at most one per follower
	until   time.Time
	listed  bool // in commitDelay.groups
}

type delayedCommit struct {
	node NodeID
	m    *pb.Message
}

// commitDelay delays the empty appends with which busy leaders announce a commit, and
// drops those that a later append supersedes. That halves the messages per entry. To
// raft it is a message that was late or lost.
type commitDelay struct {
	out    *outbox
	groups []*Group
}

// send sends a message of g to node, or delays it.
func (d *commitDelay) send(g *Group, node NodeID, m *pb.Message) {
	if m.GetType() != pb.MsgApp || g.id == MetadataGroup {
		d.out.add(node, g.id, m)
		return
	}

	c := &g.loop.commits
	now := time.Now()
	c.delayed = slices.DeleteFunc(c.delayed, func(old delayedCommit) bool { return old.m.GetTo() == m.GetTo() })

	wait := false
	if len(m.GetEntries()) > 0 {
		c.pace.append(now)
	} else {
		c.until, wait = c.pace.commit(now)
	}
	if !wait {
		d.out.add(node, g.id, m)
		return
	}

	c.delayed = append(c.delayed, delayedCommit{node, m})
	if !c.listed {
		c.listed = true
		d.groups = append(d.groups, g)
	}
}

// armCommitTimer starts the timer of delayed commits, if there are any and it is not running.
func (l *loop) armCommitTimer() {
	if !l.commitTimerRuns && slices.ContainsFunc(l.shards.all, func(s *shard) bool { return len(s.commits.groups) > 0 }) {
		l.commitTimerRuns = true
		l.commitTimer.Reset(commitDelayTick)
	}
}

// expireCommits runs when that timer fires.
func (l *loop) expireCommits() {
	l.commitTimerRuns = false
	for _, s := range l.shards.all {
		s.commits.expire()
	}
}

// expire sends the appends that have waited long enough.
func (d *commitDelay) expire() {
	now := time.Now()
	d.groups = slices.DeleteFunc(d.groups, func(g *Group) bool {
		c := &g.loop.commits
		if len(c.delayed) > 0 && now.Before(c.until) {
			return false
		}

		for _, late := range c.delayed {
			d.out.add(late.node, g.id, late.m)
		}
		clear(c.delayed)
		c.delayed = c.delayed[:0]
		c.listed = false
		return true
	})
}

// A follower that cannot store entries drops them or acknowledges them late, but still responds
// to heartbeats, and raft resends the entries after every response. The leader drops such
// appends; to raft they are lost messages. It does so in two cases:
//
//   - The last ping of the follower's node reports less space than the append needs, with those
//     sent since. This covers all groups at once and ends as soon as space is freed.
//   - The append starts where the previous one did, whatever the cause. The delay
//     between such repeats doubles, up to maxResendElections election timeouts. It ends when the
//     follower reports that it no longer waits for its disk.
const maxResendElections = 4

// resend describes the last append with entries that went to a follower.
type resend struct {
	replica ReplicaID
	term    Term
	prev    Index // index before its first entry
	delay   int   // ticks from then until it may be repeated
	sent    int   // tick
	needs   int   // size of a later append for which its node lacked disk space, or 0

	// The first entry of that append, if mayOverdraw rules it out, and the leader's term then.
	large     Index
	largeTerm Term
}

func (g *groupLoop) resend(r ReplicaID) *resend {
	for i := range g.resends {
		if g.resends[i].replica == r {
			return &g.resends[i]
		}
	}
	g.resends = append(g.resends, resend{replica: r})
	return &g.resends[len(g.resends)-1]
}

// noteRecovery ends the delay of repeated appends if m is the first response of a follower that is no
// longer busy. Its node is ready again, and its reads wait for those entries.
func (g *groupLoop) noteRecovery(m *pb.Message) {
	if m.GetType() != pb.MsgHeartbeatResp || m.GetRejectHint()&hintBusy != 0 {
		return
	}

	from := ReplicaID(m.GetFrom())
	if before := g.core.contacts.find(from); before != nil && before.hints&hintBusy != 0 {
		g.resend(from).delay = 0
	}
}

// limitOf returns the link to a follower's node if that node has limited disk space for the
// entries of g, and otherwise nil.
func (l *loop) limitOf(g *Group, to ReplicaID) *link {
	if !l.links.anyLow || g.id == MetadataGroup {
		return nil
	}
	if k := l.links.find(g.node(to)); k.limited() {
		return k
	}
	return nil
}

// repeatsTooSoon reports whether the entries that follow prev were sent to a follower too recently
// to be sent again.
func (l *loop) repeatsTooSoon(g *Group, s *resend, prev Index) bool {
	return s.term == g.loop.core.hard.Term && s.prev == prev && l.ticks < s.sent+s.delay
}

// holdsBack reports whether the entries that follow prev are not worth reading for a follower,
// because maySend is likely to drop them.
func (l *loop) holdsBack(g *Group, to ReplicaID, prev Index) bool {
	s := g.loop.resend(to)
	if k := l.limitOf(g, to); k != nil && k.room.Load() < int64(max(s.needs, smallAppend)) {
		// Without the entries that may overdraw it, a new leader would never commit, and so serve no reads.
		tooLarge := s.large == prev+1 && s.largeTerm == g.loop.core.hard.Term
		if tooLarge || !l.commitWaits(g) {
			return true
		}
	}
	return l.repeatsTooSoon(g, s, prev)
}

// maySend reports whether m may be sent now, and if so records it as sent. It may shorten an append
// to a follower whose disk is full.
func (l *loop) maySend(g *Group, m *pb.Message) bool {
	if m.GetType() != pb.MsgApp || len(m.GetEntries()) == 0 {
		return true
	}

	to := ReplicaID(m.GetTo())
	term := Term(m.GetTerm())
	prev := Index(m.GetIndex())
	size := payloadSize(m.GetEntries())

	s := g.loop.resend(to)
	if l.repeatsTooSoon(g, s, prev) {
		return false
	}
	if k := l.limitOf(g, to); k != nil && !k.take(int64(size), 0) {
		entries := l.entriesForFullDisk(g, m.GetEntries())
		if len(entries) == 0 {
			s.needs = size
			if !mayOverdraw(m.GetEntries()[0], term) {
				s.large = prev + 1
				s.largeTerm = term
			}
			return false
		}
		m.Entries = entries
	}

	cfg := &l.h.cfg
	delay := 0
	if s.term == term && s.prev == prev {
		delay = min(max(2*s.delay, cfg.HeartbeatTicks), maxResendElections*cfg.ElectionTicks)
	}
	*s = resend{replica: to, term: term, prev: prev, delay: delay, sent: l.ticks}
	return true
}
