package raftlog

import pb "go.etcd.io/raft/v3/raftpb"

// Entries commit in order. One that no quorum has space for would therefore block those that remove
// records or move a replica, and with them every way to make space. So a leader refuses such a
// proposal, and keeps the last space of its followers for small essential entries.
//
// It goes by pings, so a disk that fills between two of them can still leave an entry waiting. That ends
// when the follower gets space, or when the other voters elect a leader while this one is down.

// roomMargin is the space, in bytes of entries, that a follower must have left for a proposal that is not
// essential. It covers what other leaders send until the next ping.
const roomMargin = 8 << 20

// overdraft is how many bytes of entries beyond its room a full follower gets from sendRest between two pings.
const overdraft = 64 << 10

// isEssential reports whether a proposal is accepted even on a full disk.
func (g *Group) isEssential(data []byte) bool { return g.essential != nil && g.essential(data) }

// isDispensable reports whether e is a proposal that is not essential.
func (g *Group) isDispensable(e *pb.Entry) bool {
	return e.GetType() == pb.EntryNormal && len(e.GetData()) > 0 && !g.isEssential(e.GetData())
}

// mayOverdraw reports whether the leader of term may send e alone to a follower without room. A new leader
// serves no reads until the entries of earlier terms are committed, so those need not be small.
func mayOverdraw(e *pb.Entry, term Term) bool {
	size := len(e.GetData())
	return size <= smallAppend || (size <= overdraft && Term(e.GetTerm()) < term)
}

// commitWaits reports whether the leader of g has been unable to commit for an election timeout.
func (l *loop) commitWaits(g *Group) bool { return g.loop.commitWatch.ticks >= l.h.cfg.ElectionTicks }

// followersLackRoom reports whether a proposal could not commit, and only because of the followers' disks.
func (l *loop) followersLackRoom(g *Group, data []byte) bool {
	core := g.loop.core
	if !l.links.anyLow || g.id == MetadataGroup || !core.isLeader() {
		return false
	}

	// All pending proposals of the node, which include this one, may be for the same follower.
	needed := l.h.stats.uncommitted.Load() - l.h.stats.stuck.Load()
	switch {
	case g.freesSpace(data): // the margin is there for such proposals
	case !g.isEssential(data):
		needed += roomMargin
	case len(data) <= smallAppend:
		return false
	}

	stores := func(r ReplicaID) bool {
		k := l.links.find(g.node(r))
		return k.up() && (!k.limited() || k.room.Load() >= needed)
	}
	return !core.quorum(stores) && l.reachesQuorum(g)
}

// entriesForFullDisk returns the first of the entries that a follower gets although it has no room. They
// make a small append or are a single entry, which it still accepts. Raft takes the others for lost, and sends
// them again.
func (l *loop) entriesForFullDisk(g *Group, entries []*pb.Entry) []*pb.Entry {
	// Small records would use up the space that the follower needs for the metadata, from which it learns
	// what to delete. It gets them only if the group does not commit without it.
	commitWaits := l.commitWaits(g)

	size := 0
	for i, e := range entries {
		size += len(e.GetData())
		if size > smallAppend {
			if i == 0 && commitWaits && mayOverdraw(e, g.loop.core.hard.Term) {
				return entries[:1]
			}
			return entries[:i]
		}
		if !commitWaits && g.isDispensable(e) {
			return entries[:i]
		}
	}
	return entries
}

// sendRest sends, in further appends, the entries that maySend has cut from m. Raft would resend them only
// after a probe, so a follower that has missed a thousand records would keep the group waiting for a minute.
func (l *loop) sendRest(g *Group, node NodeID, m *pb.Message, rest []*pb.Entry) {
	for len(rest) > 0 && l.commitWaits(g) {
		next := l.entriesForFullDisk(g, rest)
		if len(next) == 0 || !l.links.find(node).take(int64(payloadSize(next)), overdraft) {
			return
		}

		last := m.Entries[len(m.Entries)-1]
		m = &pb.Message{
			Type:    m.Type,
			From:    m.From,
			To:      m.To,
			Term:    m.Term,
			Index:   new(last.GetIndex()),
			LogTerm: new(last.GetTerm()),
			Commit:  m.Commit,
			Entries: next,
		}
		l.send(g, node, m)
		rest = rest[len(next):]
	}
}

func payloadSize(entries []*pb.Entry) (size int) {
	for _, e := range entries {
		size += len(e.GetData())
	}
	return size
}
