package fanstate

import (
	"time"

	"github.com/stelelog/stele/storage"
)

// maxWait bounds one wait for a delayed record, because clocks may be set meanwhile.
const maxWait = time.Minute

// A Moment is a reading of the clocks and, before them, of a partition's end.
type Moment struct {
	Wall      time.Time // without what the clocks have skipped within the delay
	Monotonic time.Time
	End       storage.Offset
}

// A Schedule decides when the batches of a partition are due. It belongs to one sender, and is
// not part of the replicated state.
type Schedule struct {
	Delay time.Duration
	// seen is when the sender last passed the end that it knew. The batches that existed then
	// are due one delay later at most, whatever their stamps and the clocks say.
	seen Moment
}

// Wait returns how long to wait for a batch with a stamp in Unix ms, or 0 if it is due.
func (s *Schedule) Wait(base storage.Offset, stamp int64, now Moment) time.Duration {
	if s.Delay == 0 {
		return 0
	}
	appended := time.UnixMilli(stamp + 1) // stamps are rounded down
	if base >= s.seen.End {
		s.seen = now
	}
	left := appended.Add(s.Delay).Sub(now.Wall)
	if base < s.seen.End {
		left = min(left, s.Delay-now.Monotonic.Sub(s.seen.Monotonic))
	}
	return min(max(left, 0), maxWait)
}
