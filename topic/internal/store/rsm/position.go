package rsm

import "github.com/stelelog/stele/storage"

// entryOverhead is what an entry adds to the log beside its command, in bytes.
const entryOverhead = 32

// A position is a replica's place in a log.
type position struct {
	incarnation storage.Incarnation
	recovery    uint32 // the partition's recovery epoch, in which next was read
	progress
}

// progress is this package's own part of the replicated state: the log position and the latest
// snapshots. It depends on the log alone.
type progress struct {
	next storage.Offset

	tag   uint32 // identifies the topic to which the last entry was first written; 0 if none
	base  uint32 // epoch minus the recovery epoch; rises when the log is restored
	epoch uint32 // Entry.Epoch

	bytes          int64 // of the entries after the last snapshot
	last, previous extent
}

// An extent locates a snapshot. It is zero if there is none: a snapshot of an empty log would allow
// no trim anyway.
type extent struct {
	next  storage.Offset // first entry that it lacks
	first storage.Offset // of its first chunk
	size  int64
}

// advance accounts for the entry at an offset.
func (p *progress) advance(offset storage.Offset, e envelope, size int) {
	if p.tag != e.tag && p.tag != 0 { // the log was restored into another topic
		p.base = p.epoch + 1
	}
	if epoch := p.base + e.recovery; epoch > p.epoch {
		// The snapshots may have been cut off, and their offsets may be reused.
		p.epoch = epoch
		p.last = extent{}
		p.previous = extent{}
	}
	p.next = offset + 1
	p.tag = e.tag
	p.bytes += int64(size + entryOverhead)
}

// noteSnapshot records a committed snapshot. It ignores one that a concurrent snapshot has
// overtaken in either partition, so that no trim can reach a later snapshot. covered is the value
// of p.bytes when the snapshot was taken.
func (p *progress) noteSnapshot(s extent, covered int64) {
	if p.last == (extent{}) || (s.next > p.last.next && s.first > p.last.first) {
		p.previous = p.last
		p.last = s
		p.bytes = max(p.bytes-covered, 0)
	}
}

// snapshotDue reports whether the log has grown by threshold bytes and by the size of the
// last snapshot. Snapshots therefore write about as much as commands, at most.
func (p *progress) snapshotDue(threshold int64) bool { return p.bytes >= max(threshold, p.last.size) }

// NextEpoch returns the Entry.Epoch of a command that is proposed now. The replica must serve.
func (r *Replica[R]) NextEpoch() uint32 {
	p := r.progress()
	p.advance(p.next, envelope{tag: tagOf(r.log.topic.Incarnation), recovery: uint32(r.log.env.Meta.Epoch())}, 0)
	return p.epoch
}
