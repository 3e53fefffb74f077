package producer

import (
	"sync/atomic"
	"time"
)

const (
	// stickyBytes is how many bytes of keyless records may wait for one partition before the next
	// is chosen. It is small, so that a burst reaches many partitions and their consumers.
	stickyBytes = 16 << 10
	// busyStickyBytes replaces stickyBytes under sustained load, which reaches all partitions
	// anyway and gains from fewer, larger entries.
	busyStickyBytes = 256 << 10
	// Load is sustained once stickyBytes has been reached for sustainedAfter, with no pause that
	// long.
	sustainedAfter = 250 * time.Millisecond
)

// sticky chooses the partition for a topic's records without keys. Concurrent calls may
// overwrite each other's times, which at worst changes the size of a batch.
type sticky struct {
	current     atomic.Uint32 // modulo the number of partitions that take turns
	first, last atomic.Int64  // when stickyBytes was reached in this period of load, in Unix ns
}

// stays reports whether the next record joins the bytes that wait for the current partition,
// whose batches hold up to limit bytes.
func (s *sticky) stays(waiting int64, limit int) bool {
	if waiting < stickyBytes {
		return waiting > 0
	}
	now := time.Now().UnixNano()
	if time.Duration(now-s.last.Swap(now)).Abs() >= sustainedAfter {
		s.first.Store(now)
	}
	return time.Duration(now-s.first.Load()) >= sustainedAfter && waiting < int64(min(busyStickyBytes, limit))
}
