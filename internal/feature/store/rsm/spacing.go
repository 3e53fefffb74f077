package rsm

import "time"

// A snapshot is due when the log has grown by its size, so snapshots double what a busy store writes. That is cheap while
// they are rare or small. But a store with large values can make one due several times a second, and they then take
// the disk from its commands. Such a store lets its log grow further first, within a limit of time and of bytes.

const (
	// minSpacing is the time after a snapshot in which the next one may be put off.
	minSpacing = 10 * time.Second
	// spacedBytes is the size of a snapshot from which that is worth a longer log.
	spacedBytes = 4 << 20
	// extraLogFactor bounds how much further the log grows, as a multiple of Config.SnapshotBytes. For a store, that
	// makes at most two segments.
	extraLogFactor = 16
	// spacingCheck is the interval at which a replica checks whether the log has reached that bound.
	spacingCheck = 50 * time.Millisecond
)

// snapshotCanWait reports whether a snapshot that is due is put off. age is that of the last snapshot.
func (p *progress) snapshotCanWait(threshold int64, age time.Duration) bool {
	limit := max(threshold, p.last.size) + extraLogFactor*threshold
	return p.last.size >= spacedBytes && age < minSpacing && p.bytes < limit
}

// putsOffSnapshot reports whether this replica puts off a snapshot that is due. All replicas decide alike, or a
// follower would take the snapshot that the leader has put off.
func (r *Replica[R]) putsOffSnapshot() bool {
	// The host chooses the size of its own machine's log, with SnapshotBytes.
	applied := r.markerApplied.Load()
	if r.hostFormat || applied == nil {
		return false
	}

	p := r.progress()
	return p.snapshotCanWait(r.snapshotBytes, time.Since(*applied))
}
