package rsm

import (
	"time"

	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/storage"
)

// Deleting most of a store adds little to its log, so no snapshot would become due, and the topic would keep
// the large ones. A machine that counts its items therefore also gets a snapshot when half of them are gone,
// and another if that is much smaller, because the topic keeps the last two.

// shrinkCheck is the interval at which a machine with large snapshots is checked for that.
const shrinkCheck = time.Minute

// A census is the number of items that a machine had at a snapshot, or when a replica first saw that.
type census struct {
	next  storage.Offset // of the snapshot
	items uint64
}

// hasShrunk reports whether a snapshot would free much of the topic. before and now are the machine's
// items at the last snapshot and at present.
func (p *progress) hasShrunk(threshold int64, before, now uint64) bool {
	return (p.last.size >= threshold && now < before/2) || (p.previous.size >= threshold && p.last.size < p.previous.size/2)
}

// items returns the number of the machine's items, if it counts them.
func (r *Replica[R]) items() (uint64, bool) {
	d, ok := r.machine.(Describer)
	if !ok {
		return 0, false
	}
	var m status.Machine
	d.Describe(&m)
	return m.Items, true
}

// wantsSnapshot reports whether the log has grown or the machine has shrunk enough, or the last snapshot
// must be superseded.
func (r *Replica[R]) wantsSnapshot() bool {
	p := r.progress()
	if p.snapshotDue(r.snapshotBytes) || int64(p.last.next) < r.mustCover.Load() {
		return true
	}

	items, ok := r.items()
	last := r.census.Load()
	if last == nil || last.next != p.last.next {
		last = &census{p.last.next, items}
		r.census.Store(last)
	}

	// After a compaction, there is no previous snapshot to be replaced.
	if p.previous.size >= r.snapshotBytes && r.log.startsAt(p.last) {
		p.previous = extent{}
	}
	return ok && p.hasShrunk(r.snapshotBytes, last.items, items)
}

// mayShrink reports whether the machine must be checked although no entry makes a snapshot due.
func (r *Replica[R]) mayShrink() bool {
	_, counts := r.machine.(Describer)
	return counts && r.progress().last.size >= r.snapshotBytes
}
