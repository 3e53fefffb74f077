package compact

import (
	"time"

	"github.com/stelelog/stele/storage"
)

const (
	// minDirtyBytes is the least amount of new log that starts a pass by its size.
	minDirtyBytes = 4 << 20
	// idleBytesPerMs limits the average copy rate of passes that are started by age.
	idleBytesPerMs = 1 << 10
)

// Facts holds the inputs of the decision to start a compaction pass.
type Facts struct {
	State
	End          storage.Offset // of the partition
	Hold         storage.Offset // first offset that must not be removed
	Wanted       storage.Offset // offset up to which a caller has requested compaction
	LogBytes     int64          // size of the log from entry Current.Begin on
	Now, Oldest  int64          // Unix ms; Oldest is the first record's append time if no pass has finished
	TombstoneAge time.Duration
}

// horizon returns the offset below which a pass begun now removes tombstones.
func (f *Facts) horizon() storage.Offset {
	horizon := f.Current.Horizon
	for _, c := range f.Cohorts {
		if f.Now-c.Stamp > f.TombstoneAge.Milliseconds() {
			horizon = max(horizon, min(c.End, f.End-1))
		}
	}
	return horizon
}

// due reports whether a pass should begin: on request, when it could remove as
// many bytes as it must copy, or when it has any work and the last one is
// TombstoneAge old.
func (f *Facts) due() bool {
	clean, limit := f.Current.Clean, min(f.End, f.Hold)
	if limit == 0 || limit < clean {
		return false
	}
	dirty := f.LogBytes - f.Current.CleanBytes
	if limit < f.End {
		dirty = int64(float64(dirty) * float64(limit-clean) / float64(f.End-clean))
	}
	if min(f.Wanted, limit) > clean || dirty >= max(f.LogBytes-dirty, minDirtyBytes) {
		return true
	}
	// An append time in the future is from a wrong clock and must not delay compaction.
	age := f.Now - max(f.Finished, f.Oldest)
	rested := max(age, -age) > max(f.TombstoneAge.Milliseconds(), f.LogBytes/idleBytesPerMs)
	return rested && (limit > clean || f.horizon() > f.Current.Horizon)
}
