package compact

import (
	"sort"
	"time"

	"github.com/stelelog/stele/storage"
)

const (
	// minDirtyBytes is the least amount of uncompacted log that triggers compaction by size.
	minDirtyBytes = 4 << 20
	// idleBytesPerMs limits the average copy rate of compaction passes that are triggered by age.
	idleBytesPerMs = 1 << 10
)

// Facts holds the inputs for deciding whether and how far to compact a partition.
type Facts struct {
	State
	Policy
	Active      bool                  // the partition has a State, which keeps its log from being trimmed
	Start, End  storage.Offset        // of the partition
	Unrecorded  bool                  // Start is due to log trimming alone; a pass would lose it
	Hold        storage.Offset        // first offset that must not be removed
	Young       storage.Offset        // number of offsets before End that are within MinLag
	Wanted      storage.Offset        // offset up to which a caller has requested compaction
	Erased      storage.Offset        // the log is known to have no record below it
	Segments    []storage.SegmentInfo // of the log from entry Current.Begin on; see OverBytes
	LogBytes    int64                 // size of the log from entry Current.Begin on
	Now, Oldest int64                 // Unix ms; Oldest is the first record's append time if no pass has finished
}

// A Policy holds the settings of a topic that govern compaction.
type Policy struct {
	Off                          bool // the topic is not compacted any more
	TombstoneAge, MinLag, MaxLag time.Duration
	ErasureStep                  time.Duration // 0 if erasure is off
	RetainBytes                  int64         // 0 if there is no limit
}

// limit returns the offset up to which compaction may remove records.
func (f *Facts) limit() storage.Offset { return min(max(f.End-f.Young, f.Current.Clean), f.Hold) }

// obsolete reports whether the compaction state can be dropped, because no record that is served
// depends on it. The log is then trimmed like any other, which copies nothing.
func (f *Facts) obsolete() bool {
	return f.Active && f.Start >= f.Current.Cut && (f.Off || (f.Start > 0 && f.Start >= f.Pending.Cut))
}

// expiry returns the offset below which records must be expired now, or 0.
func (f *Facts) expiry() storage.Offset {
	if !f.Active {
		return 0
	}
	if to := min(f.OverBytes(), f.Hold); to > f.Start {
		return to
	}

	// After a pass, the log's start no longer shows where the partition starts, so an expiry must record that first.
	if f.Unrecorded && f.Hold >= f.Start {
		return f.Start
	}
	return 0
}

// OverBytes returns the offset below which records lie in segments that exceed the RetainBytes
// limit. Records that compaction has copied precede the others in offset order, whichever segment
// they are in. The sizes of the segments must not include the copies of unfinished passes.
func (f *Facts) OverBytes() storage.Offset {
	n := len(f.Segments)
	for kept := int64(0); n > 0 && kept < f.RetainBytes; kept += f.Segments[n].Bytes {
		n--
	}
	if n == 0 || f.RetainBytes == 0 {
		return 0
	}

	kept := f.Segments[n]
	extents := f.Current.Extents
	switch i := sort.Search(len(extents), func(i int) bool { return extents[i].Entry >= kept.First }); i {
	case len(extents): // the whole output of the last pass is in the removed segments
		return kept.Offset
	case 0: // none of it is
		return 0
	default:
		return extents[i-1].End
	}
}

// expiredBytes estimates the size of the records that the last pass kept and that have since
// expired.
func (f *Facts) expiredBytes() int64 {
	extents := f.Current.Extents
	n := sort.Search(len(extents), func(i int) bool { return extents[i].End > f.Start })
	return f.Current.CleanBytes / int64(max(len(extents), 1)) * int64(n)
}

// horizon returns the offset below which a pass begun now removes tombstones.
func (f *Facts) horizon() storage.Offset {
	horizon := f.Current.Horizon
	for _, c := range f.Cohorts {
		if f.Now-c.Stamp > f.TombstoneAge.Milliseconds() {
			horizon = max(horizon, min(c.End, f.End-1)) // the last record always survives
		}
	}
	return horizon
}

// due reports whether a compaction pass should begin. That is so on request, when the pass could
// remove as many bytes as it must copy, or when it has any work and the last pass is older than
// TombstoneAge, or than the shorter interval that MaxLag or erasure requires.
func (f *Facts) due() bool {
	clean := max(f.Current.Clean, f.Start)
	limit := f.limit()
	if limit == 0 || limit < f.Current.Clean || f.Hold < f.Start || f.Start >= f.End {
		return false
	}

	// Only the part below limit can shrink. Its size is estimated from its share of the offsets.
	dirty := f.LogBytes - f.Current.CleanBytes
	if limit <= clean && limit < f.End {
		dirty = 0
	} else if limit < f.End {
		dirty = int64(float64(dirty) * float64(limit-clean) / float64(f.End-clean))
	}
	dirty += f.expiredBytes()
	if min(f.Wanted, limit) > clean || dirty >= max(f.LogBytes-dirty, minDirtyBytes) {
		return true
	}

	// A time in the future is from a wrong clock and must not delay compaction.
	age := f.Now - max(f.Finished, f.Oldest)
	if f.ErasureStep > 0 && max(age, -age) > f.ErasureStep.Milliseconds() && (limit > clean || f.Start > f.Erased) {
		return true
	}

	wait := f.TombstoneAge
	if f.MaxLag > 0 {
		wait = min(wait, f.MaxLag-f.MinLag)
	}
	rested := max(age, -age) > max(wait.Milliseconds(), f.LogBytes/idleBytesPerMs)
	return rested && (limit > clean || f.horizon() > f.Current.Horizon)
}
