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

// isEssential reports whether a proposal is accepted even on a full disk.
func (g *Group) isEssential(data []byte) bool { return g.essential != nil && g.essential(data) }

// followersLackRoom reports whether a proposal could not commit, and only because of the followers' disks.
func (l *loop) followersLackRoom(g *Group, data []byte) bool {
	core := g.loop.core
	if !l.links.anyLow || g.id == MetadataGroup || !core.isLeader() {
		return false
	}

	// All pending proposals of the node, which include this one, may be for the same follower.
	needed := l.h.stats.uncommitted.Load() - l.h.stats.stuck.Load()
	switch {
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
// make a small append, which it still accepts. Raft takes the others for lost, and sends them again.
func (l *loop) entriesForFullDisk(g *Group, entries []*pb.Entry) []*pb.Entry {
	// Small records would use up the space that the follower needs for the metadata, from which it learns
	// what to delete. It gets them only if the group does not commit without it.
	commitWaits := g.loop.commitWatch.ticks >= l.h.cfg.ElectionTicks

	size := 0
	for i, e := range entries {
		data := e.GetData()
		size += len(data)
		if size > smallAppend {
			return entries[:i]
		}

		proposed := e.GetType() == pb.EntryNormal && len(data) > 0
		if proposed && !commitWaits && !g.isEssential(data) {
			return entries[:i]
		}
	}
	return entries
}
