package fanout

import (
	"time"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/clustertime"
)

// maxWait bounds one wait for a delayed record, because clocks may be set meanwhile.
const maxWait = time.Minute

// A moment is a reading of the clocks and, before them, of a partition's end.
type moment struct {
	wall, monotonic time.Time
	end             storage.Offset
}

// A schedule decides when the batches of a partition are due.
type schedule struct {
	delay time.Duration
	// seen is when a stamp from a wrong clock was found far in the future. The batches
	// that existed then are due one delay later at most, so they cannot block a child.
	seen moment
}

// wait returns how long to wait for a batch with a stamp in Unix ms, or 0 if it is due.
func (s *schedule) wait(base storage.Offset, stamp int64, now moment) time.Duration {
	if s.delay == 0 {
		return 0
	}
	appended := time.UnixMilli(stamp + 1) // stamps are rounded down
	if appended.Sub(now.wall) > clustertime.MaxOffset && base >= s.seen.end {
		s.seen = now
	}
	left := appended.Add(s.delay).Sub(now.wall)
	if base < s.seen.end {
		left = min(left, s.delay-now.monotonic.Sub(s.seen.monotonic))
	}
	return min(max(left, 0), maxWait)
}
