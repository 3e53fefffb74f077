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

// progress is this package's own part of the replicated state: the log position, the latest
// snapshots, the leader and the load. It depends on the log alone.
type progress struct {
	next storage.Offset

	tag   uint32 // identifies the topic to which the last entry was first written; 0 if none
	base  uint32 // epoch minus the recovery epoch; rises when the log is restored
	epoch uint32 // Entry.Epoch

	bytes          int64 // of the entries after the last snapshot
	last, previous extent

	control
}

// control is the part of progress that only the entries of cluster version 8 make other than zero.
type control struct {
	term       Term   // of the current leader; zero if there has been none
	load       uint64 // the id of the snapshot that was loaded; 0 if none was
	stillEmpty bool   // the log has entries, but none has reached the machine
}

// isEmpty reports whether the machine may be loaded. One whose log begins with a marker may not:
// the formats of version 5 cannot tell a replica that restores or resumes that no command followed.
func (p *progress) isEmpty() bool { return p.next == 0 || p.stillEmpty }

// admits reports whether an entry is a command that the machine must apply.
func (p *progress) admits(e envelope) bool {
	return e.kind == kindCommand || (e.kind == kindFenced && e.term == p.term)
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

	if e.kind != kindMarker {
		p.stillEmpty = p.isEmpty() && !p.admits(e)
	}
	if e.kind == kindLead && e.term.token >= p.term.token {
		p.term = e.term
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

// noteLoad records the load whose entry p has just passed, and reports whether it counts.
func (p *progress) noteLoad(m marker) bool {
	if !p.isEmpty() {
		return false
	}

	// A trim to this extent keeps the load's entry, and the very next snapshot supersedes it.
	chunks := extent{p.next - 1, m.first, m.size}
	p.noteSnapshot(chunks, p.bytes)
	if p.last != chunks {
		return false // a snapshot of the empty machine has overtaken it, so its chunks may be trimmed
	}

	p.load = m.id
	p.stillEmpty = false
	return true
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
