package raftlog

import pb "go.etcd.io/raft/v3/raftpb"

// A follower that cannot store entries drops them or acknowledges them late, but still
// answers heartbeats, and raft sends the entries again after every answer. The leader
// holds such appends back; to raft they are lost messages. It does so in two cases:
//
//   - The follower's node says in its pings that its disk has no room. This covers all
//     groups at once and ends as soon as there is room.
//   - The append starts where the previous one did, whatever the cause. The delay
//     between such repeats doubles, up to maxResendElections election timeouts.

const maxResendElections = 4

// resend describes the last append with entries that went to a follower.
type resend struct {
	replica ReplicaID
	term    Term
	prev    Index // index before its first entry
	delay   int   // ticks from then until it may be repeated
	sent    int   // tick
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

// holdsBack reports whether size bytes of entries that follow prev must not be sent to
// a follower now.
func (l *loop) holdsBack(g *Group, to ReplicaID, prev Index, size int) bool {
	if l.links.anyFull && g.id != MetadataGroup && size > smallAppend {
		if k := l.links.find(g.node(to)); k.up() && k.full {
			return true
		}
	}
	s := g.loop.resend(to)
	return s.term == g.loop.core.hard.Term && s.prev == prev && l.ticks < s.sent+s.delay
}

// maySend reports whether m may leave, and if so counts it as sent.
func (l *loop) maySend(g *Group, m *pb.Message) bool {
	if m.GetType() != pb.MsgApp || len(m.GetEntries()) == 0 {
		return true
	}
	to, term, prev, size := ReplicaID(m.GetTo()), Term(m.GetTerm()), Index(m.GetIndex()), 0
	for _, e := range m.GetEntries() {
		size += len(e.GetData())
	}
	if l.holdsBack(g, to, prev, size) {
		return false
	}
	s, cfg, delay := g.loop.resend(to), &l.h.cfg, 0
	if s.term == term && s.prev == prev {
		delay = min(max(2*s.delay, cfg.HeartbeatTicks), maxResendElections*cfg.ElectionTicks)
	}
	*s = resend{replica: to, term: term, prev: prev, delay: delay, sent: l.ticks}
	return true
}
