package raftlog

import (
	"errors"
	"hash/crc32"

	pb "go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"github.com/stelelog/stele/storage"
)

// A replica that contradicts its leader (core_history.go) halts its whole node,
// because all replicas share the disk. The mark in the directory keeps the node
// from voting after a restart, when the leader that detected the conflict may be gone.
//
// A forgotten vote can give one term two leaders, whose entries differ only in
// content. So a replica that meets a leader elected in its absence also sends a
// checksum of its last committed entry:
//
//	follower                           leader
//	   <--- heartbeat with commit 0 ---
//	   ---- noticeChecksum ----------->   compares it with its own entry
//	   <--- noticeConflict ------------   if that is different or missing
//	   ---- noticeHalted ------------->   logs and counts it

// maxChecksumReads bounds the queue of entries waiting to be read from disk.
// Further comparisons are skipped.
const maxChecksumReads = 1024

// checksumRead is a request for the checksum of an entry that is not in memory.
type checksumRead struct {
	log   *storage.Log
	index Index
	done  func(sum uint32) // called on the loop, unless the entry cannot be read
}

func entryChecksum(term Term, data []byte) uint32 {
	return crc32.Update(uint32(term), crc32.IEEETable, data)
}

// step passes a message to the core of its group, which is open.
func (l *loop) step(m inboundMessage) {
	g := m.group
	from := ReplicaID(m.m.GetFrom())
	core := g.loop.core
	core.Step(m.m)

	switch err := core.Failed(); {
	case err != nil:
		if cause, ok := errors.AsType[*storage.HistoryError](err); ok {
			l.exclusively(g, func() { l.halt(g, m.node, from, cause) })
		}
	case core.acksUnknownEntry(m.m):
		l.out.notify(m.node, notice{
			kind:  noticeConflict,
			group: g.id,
			from:  g.replica,
			to:    from,
			start: Index(m.m.GetIndex()),
		})
	case m.m.GetType() == pb.MsgHeartbeat && m.m.GetCommit() == 0 && l.ticks >= g.loop.nextChecksum:
		g.loop.nextChecksum = l.ticks + core.opts.ElectionTicks
		index := core.lastCommitted().index
		node := m.node
		l.checksum(g, index, func(sum uint32) {
			l.out.notify(node, notice{
				kind:  noticeChecksum,
				group: g.id,
				from:  g.replica,
				to:    from,
				start: index,
				sum:   sum,
			})
		})
	}
}

// historyNotice handles, for an open group, the notices by which replicas detect conflicting
// committed entries.
func (l *loop) historyNotice(n inboundNotice) {
	g := n.group
	core := g.loop.core
	if core.Failed() != nil || core.retired || g.node(n.from) != n.node {
		return
	}

	switch n.kind {
	case noticeChecksum:
		if n.start > core.lastCommitted().index {
			return
		}
		l.checksum(g, n.start, func(sum uint32) {
			if sum != n.sum {
				l.out.notify(n.node, notice{
					kind:  noticeConflict,
					group: g.id,
					from:  g.replica,
					to:    n.from,
					start: n.start,
				})
			}
		})
	case noticeConflict:
		if core.unjournaled.contains(n.start) {
			return // the sender may be a deposed leader with a shorter log
		}
		l.halt(g, n.node, n.from, &storage.HistoryError{Conflict: true, Group: g.id, Index: n.start})
	case noticeHalted:
		l.h.stats.historyErrors.Add(1)
		g.logger().Error("a follower halted because its history contradicts this leader's; see its log before replacing it",
			zap.Stringer("peer", n.node), zap.Uint64("index", uint64(n.start)))
	}
}

// halt permanently stops the node and notifies the leader.
func (l *loop) halt(g *Group, peer NodeID, leader ReplicaID, cause *storage.HistoryError) {
	if l.h.Failed() != nil {
		return
	}

	cause.Peer = peer
	// Blocking the loop is harmless now, and the directory must be marked as halted before the
	// leader is notified.
	if err := l.h.cfg.Store.Halt(cause); err != nil {
		l.h.cfg.Logger.Error("cannot mark the data directory as halted; do not restart the node with it", zap.Error(err))
	}

	l.h.stats.historyErrors.Add(1)
	l.out.notify(peer, notice{
		kind:  noticeHalted,
		group: g.id,
		from:  g.replica,
		to:    leader,
		start: cause.Index,
	})
	l.failHost(cause)
}

// checksum calls done with the checksum of a committed entry, now or later on
// the loop, or never if the entry is unavailable.
func (l *loop) checksum(g *Group, index Index, done func(sum uint32)) {
	t := g.loop.core.tail
	if e := t.cached(index); e != nil {
		done(entryChecksum(Term(e.GetTerm()), e.GetData()))
		return
	}
	if index <= t.start {
		return
	}

	l.exclusively(g, func() {
		if len(l.checksumReads) >= maxChecksumReads {
			return
		}
		l.checksumReads = append(l.checksumReads, checksumRead{g.log, index, done})
		if len(l.checksumReads) == 1 {
			l.readChecksum()
		}
	})
}

// readChecksum runs the first queued read off the loop, and then the next.
func (l *loop) readChecksum() {
	r := l.checksumReads[0]
	l.h.wg.Go(func() {
		entries, err := r.log.Entries(r.index, r.index+1, 1)
		finish := func() {
			if err == nil && len(entries) == 1 && l.h.Failed() == nil {
				r.done(entryChecksum(entries[0].Term, entries[0].Data))
			}

			l.checksumReads[0] = checksumRead{}
			l.checksumReads = l.checksumReads[1:]
			if len(l.checksumReads) > 0 {
				l.readChecksum()
			}
		}
		l.h.mailbox.post(func(in *inbox) { in.calls = append(in.calls, finish) })
	})
}
