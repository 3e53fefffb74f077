package raftlog

import (
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/disk/shortage"
)

// DiskFullError rejects a proposal because the leader's free disk space is below the reserve, or
// because too few followers have space to commit it. In the second case both fields are 0.
// The proposal had no effect, and the error matches ErrRetry.
type DiskFullError struct {
	Left    int64 // bytes that the node can still write
	Reserve int64 // free bytes below which proposals are rejected
}

func (e *DiskFullError) Error() string {
	if *e == (DiskFullError{}) {
		return "raftlog: the disk is full on a follower that is needed for a majority"
	}
	return fmt.Sprintf(shortage.DiskFullFormat, e.Left, e.Reserve)
}

// Unwrap returns ErrRetry.
func (e *DiskFullError) Unwrap() error { return ErrRetry }

// critical reports whether space is so low that even small appends must be dropped.
func (h *Host) critical(full *DiskFullError) bool { return full != nil && full.Left < h.backed(full)/4 }

// backed returns the part of the reserve from which the disk limits of followers are computed.
// Those limits must lie within the ballast, which may be all the space that is left.
func (h *Host) backed(full *DiskFullError) int64 { return h.cfg.Store.BackedReserve(full.Reserve) }

// smallAppend is the size up to which an append may hold only control entries,
// such as those that delete a topic.
const smallAppend = 512

// shortCatchUp is how many committed entries a follower may lack to get the last of its space for records.
const shortCatchUp = 128

// hasDiskSpace reports whether a follower may accept the size bytes of entries in m, and counts them if
// so.
func (g *Group) hasDiskSpace(m *pb.Message, size int64) bool {
	h := g.host
	entries := m.GetEntries()
	full := h.full.Load()
	small := size <= smallAppend
	if full == nil || g.id == MetadataGroup || (small && !slices.ContainsFunc(entries, g.isDispensable)) {
		return !h.critical(full)
	}

	// A new leader may need this follower for its first commit, so records get some of the space that is kept for
	// the metadata. They count twice, as in room. Larger records and longer catch-ups stop sooner, or a busy topic
	// would leave nothing for the quiet ones.
	room := h.room(full)
	switch {
	case small && m.GetCommit() <= m.GetIndex()+shortCatchUp:
		room += h.backed(full) / 64 * 3
	case small:
		room += h.backed(full) / 32
	case len(entries) == 1 && mayOverdraw(entries[0], Term(m.GetTerm())):
		room += h.backed(full) / 64
	}
	if size > room {
		return false
	}
	h.admitted.Add(size)
	return true
}

// room returns the bytes of entries that a follower may still accept, which can be negative.
// Catch-up can fill a disk between two polls, so bytes that were accepted but not yet measured
// count too: once for the journal and once for the log. Records stop early to leave space for the
// commands that delete data.
func (h *Host) room(full *DiskFullError) int64 {
	pending := 2*(h.admitted.Load()+h.stats.unwritten.Load()) + h.stats.unapplied.Load()
	return (full.Left - pending - h.backed(full)/8*3) / 2
}

// freesSpace reports whether a proposal leads to the removal of data.
func (g *Group) freesSpace(data []byte) bool { return g.frees != nil && g.frees(data) }

// largeRemoval is the size above which a proposal that frees space does not get the last of the room.
const largeRemoval = 64 << 10

// takeReserve reports whether a proposal frees space and fits in the reserve of a full disk, and counts it if so.
func (g *Group) takeReserve(full *DiskFullError, data []byte) bool {
	h := g.host
	size := int64(len(data))

	// Otherwise a snapshot that turns out too large would leave no room for the deletions that make it smaller.
	room := h.room(full)
	if size > largeRemoval {
		room -= h.backed(full) / 64
	}
	if size > room || !g.freesSpace(data) {
		return false
	}

	h.admitted.Add(size)
	return true
}

// spaceForAppends returns the disk state that pings report: whether the disk lacks space for an
// append of the usual size, and otherwise how many bytes of entries fit, or 0 if there is no limit.
func (h *Host) spaceForAppends() (refuses bool, room int64) {
	full := h.full.Load()
	if full == nil {
		return false, 0
	}

	room = h.room(full)
	if room <= 0 || room < min(h.cfg.MaxMessageBytes, h.backed(full)/8) {
		return true, 0
	}
	return false, room
}

// SetDiskFull reports that free disk space is below the reserve or, if full is nil, that it no
// longer is. Call it after each poll of the disk. It does not block.
//
// While the disk is full, leaders reject proposals with full, except those that
// GroupOptions.Essential or FreesSpace allows, and transfer leadership to a voter with free space if there is
// one. Reads and elections continue. Followers accept appends until three eighths of the
// reserve are left (down to 9/32 for the records that a new leader needs, and a quarter
// for metadata and small essential entries), and resume when space is freed.
// These fractions refer to [storage.Store.BackedReserve]. With Config.Sleep, the leaders on other
// nodes learn how much space is left, and reject the proposals that no quorum has space for.
func (h *Host) SetDiskFull(full *DiskFullError) {
	last := h.full.Swap(full)
	h.admitted.Store(0)
	if last != nil && full != nil && *last == *full {
		return
	}
	h.mailbox.post(func(in *inbox) { in.calls = append(in.calls, h.loop.diskChanged) })
}

// Stalled returns a lower bound on how long the current journal write or a prewrite (see
// GroupOptions.Prewrite) has been pending, or the store has been waiting for file descriptors or
// space. It returns 0 if that is less than Config.StallTimeout. Any other operation on the
// store's files counts too, once it is also 8 s late for its size.
func (h *Host) Stalled() time.Duration { return time.Duration(h.stalled.Load()) }

// minFileStall is how late a file operation outside the journal must be to count as a stall. Most
// run in the background, so they get more time, but a new leader must serve within 15 s.
const minFileStall = 8 * time.Second

// maxBusyTimeouts bounds the time that a backlog can explain, as a multiple of Config.StallTimeout.
const maxBusyTimeouts = 4

// watchDisk detects disk stalls on each tick. It counts ticks instead of elapsed time, so
// that a paused process does not mistake the pause for a stall.
func (l *loop) watchDisk() {
	q := &l.journal
	if q.writing {
		q.writingTicks++
	}

	l.shortageTicks += l.stride
	if l.h.cfg.Store.Shortage() == nil {
		l.shortageTicks = 0
	}

	disk := l.h.cfg.Store.Internals()
	disk.Advance(time.Duration(l.stride) * l.h.cfg.Tick)

	// The backlog that has delayed a write is nearly gone by the time that the write is late.
	if max(q.writingTicks, l.prewriteTicks()) <= 1 {
		q.backlog = 0
	}
	q.backlog = max(q.backlog, disk.Backlog())

	l.updateStall()
}

// journalStall returns how long the node has been unable to acknowledge entries, or 0 if that is
// less than Config.StallTimeout or than the disk's backlog explains.
func (l *loop) journalStall() time.Duration {
	late := time.Duration(max(l.journal.writingTicks, l.prewriteTicks(), l.shortageTicks)) * l.h.cfg.Tick
	if late < l.h.cfg.StallTimeout {
		return 0
	}

	// A disk that works off a backlog is busy, not stalled. The other replicas have the same to write, so moving
	// the leaderships would only add elections to the overload. A stall that has begun lasts until the write ends.
	patience := min(l.journal.backlog, maxBusyTimeouts*l.h.cfg.StallTimeout)
	if late < patience && l.disk != DiskStalled && l.shortageTicks == 0 {
		return 0
	}
	return late
}

// updateStall begins or ends a stall according to the tick counts.
func (l *loop) updateStall() {
	store := l.h.cfg.Store
	slowest := store.Internals().Slowest()
	late := l.journalStall()
	if slowest.Late() >= max(minFileStall, l.h.cfg.StallTimeout) {
		late = max(late, slowest.Age)
	}
	if late == 0 {
		l.endStall()
		return
	}

	first := l.h.stalled.Swap(int64(late)) == 0
	if first {
		l.h.stats.stalls.Add(1)
		l.h.cfg.Logger.Warn("disk is stalled; transferring leaderships",
			zap.Duration("for", late), zap.String("file", slowest.Path), zap.Error(store.Shortage()))
	}
	if first || l.diskState() != l.disk {
		l.diskChanged()
	}
}

// noteRoundDone is called when a journal write and its sync complete.
func (l *loop) noteRoundDone() {
	l.journal.writingTicks = 0
	l.updateStall()
}

func (l *loop) endStall() {
	if late := l.h.stalled.Swap(0); late != 0 {
		l.h.cfg.Logger.Info("disk is no longer stalled", zap.Duration("after", time.Duration(late)))
		l.diskChanged()
	}
}

// SetDamaged sets whether part of the group's local log is unreadable. While it is, the replica
// transfers leadership away and declines transfers, but can still win an election. SetDamaged
// does not block.
func (g *Group) SetDamaged(damaged bool) {
	l := g.host.loop
	g.host.mailbox.post(func(in *inbox) {
		in.calls = append(in.calls, func() {
			g.loop.damaged = damaged
			if g.loop.open(l) {
				l.setDisk(g)
			}
		})
	})
}

// setDisk passes the disk state to the core. Only a leader acts on it at once.
func (l *loop) setDisk(g *Group) {
	if g.loop.leading {
		l.wake(g)
	}
	g.loop.core.SetDisk(l.diskOf(g))
	l.mark(g)
}

// diskOf returns the disk state for the core of g.
func (l *loop) diskOf(g *Group) DiskState {
	if g.loop.damaged && l.disk == DiskGood {
		return DiskDamaged
	}
	return l.disk
}

// diskState returns the node-wide disk state.
func (l *loop) diskState() DiskState {
	switch {
	case l.journalStall() != 0:
		return DiskStalled
	case l.h.stalled.Load() != 0:
		// Another file is stalled, which a group may not need. So a leader stays if no other can take over.
		return DiskDamaged
	case l.h.full.Load() != nil:
		return DiskFull
	default:
		return DiskGood
	}
}

// diskChanged passes the disk state to all cores and calls Config.OnDisk.
func (l *loop) diskChanged() {
	if now := l.diskState(); now != l.disk {
		l.disk = now
		for _, g := range l.groups {
			l.setDisk(g)
		}
	}
	if f := l.h.cfg.OnDisk; f != nil {
		f()
	}
}
