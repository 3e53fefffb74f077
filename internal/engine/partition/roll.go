package partition

import (
	"sync/atomic"

	"github.com/stelelog/stele/storage"
)

// Only whole segments leave the disk. If a small log were one large segment, neither a size limit nor a trim could
// free any of it. So the leader closes the active segment early, once that is a quarter of the log. From four times
// the segment size on, a log has only segments of the full size.
//
// The leader decides as it applies entries, because a writer can fill a disk between two retention passes, and a
// segment cannot be split later. An idle partition therefore does nothing.
const (
	// rollShare is the number of bytes in the log for each byte in a segment that is closed early.
	rollShare = 4
	// rollStep is by how many bytes a segment grows before the leader considers a roll again.
	rollStep = 256 << 10
)

// An earlyRoll is the state of rollIfDue. The applier's lock guards all but proposed.
type earlyRoll struct {
	start, segment storage.Index // the log's start and active segment, for which due was computed
	due            int64         // size of the active segment from which a roll is considered
	proposed       atomic.Bool   // a roll has no result yet
}

// rollIfDue proposes a roll if the active segment is too large a part of the log. The caller holds the applier's lock.
func (p *Partition) rollIfDue() {
	r := &p.applied.roll
	log := p.group.Log()
	at := log.Position()

	// A log without records has its own rule; see TrimDue.
	if p.cfg.MayRoll == nil || at.NextOffset == 0 || at.SegBytes < rollStep || r.proposed.Load() {
		return
	}

	if r.start != at.StartIndex || r.segment != at.SegIndex {
		segments, err := log.Segments()
		if err != nil {
			return // the log has failed or closed
		}
		r.start = at.StartIndex
		r.segment = at.SegIndex
		r.due = closedBytes(segments) / (rollShare - 1)
	}
	if at.SegBytes < r.due {
		return
	}

	// A roll that fails is tried again only after more writes. A refused one is an entry too, and would cause the next.
	r.due = at.SegBytes + rollStep
	if !p.cfg.MayRoll(at.SegBytes) {
		return
	}

	r.proposed.Store(true)
	if err := p.Enqueue(p.RollEntry(), func(error) { r.proposed.Store(false) }); err != nil {
		r.proposed.Store(false)
	}
}

// closedBytes returns the size of all segments but the active one.
func closedBytes(segments []storage.SegmentInfo) (bytes int64) {
	for i := range len(segments) - 1 {
		bytes += segments[i].Bytes
	}
	return bytes
}
