package fanout

import (
	"time"

	"github.com/stelelog/stele/storage"
)

// maxWait bounds one wait for a delayed record, because clocks may be set meanwhile.
const maxWait = time.Minute

// A moment is a reading of the clocks and, before them, of a partition's end.
type moment struct {
	wall      time.Time // without what the clocks have skipped within the delay
	monotonic time.Time
	end       storage.Offset
}

// A schedule decides when the batches of a partition are due.
type schedule struct {
	delay time.Duration
	// seen is when the sender last passed the end that it knew. The batches that existed then
	// are due one delay later at most, whatever their stamps and the clocks say.
	seen moment
}

// wait returns how long to wait for a batch with a stamp in Unix ms, or 0 if it is due.
func (s *schedule) wait(base storage.Offset, stamp int64, now moment) time.Duration {
	if s.delay == 0 {
		return 0
	}
	appended := time.UnixMilli(stamp + 1) // stamps are rounded down
	if base >= s.seen.end {
		s.seen = now
	}
	left := appended.Add(s.delay).Sub(now.wall)
	if base < s.seen.end {
		left = min(left, s.delay-now.monotonic.Sub(s.seen.monotonic))
	}
	return min(max(left, 0), maxWait)
}
