package pebblestore

import (
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// A compaction lowers the depth of level 0 only when it ends, which can take a minute on a slow disk. Writers
// who waited for that would time out. From pacedDepth on, they instead advance in step with the compactions.

// firstRatio is how many bytes compactions must write for each committed byte at pacedDepth. Each further
// table of depth adds one, so that the depth settles where the ratio matches the workload's write amplification.
const firstRatio = 4

// maxPause bounds one wait below congestedDepth. A compaction can crawl while a snapshot takes most of the
// disk, and a call without a deadline gives up after 30 seconds without progress.
const maxPause = 10 * time.Second

// progress holds the bytes that a database has taken in commits and written in compactions since it was opened.
type progress struct {
	committed int64
	compacted int64
}

// compactedBytes includes the compactions in progress.
func compactedBytes(m *pebble.Metrics) int64 {
	bytes := m.Compact.InProgressBytes
	for i := range m.Levels {
		bytes += int64(m.Levels[i].TableBytesCompacted)
	}
	return bytes
}

// A pacer decides whether writers are ahead of the compactions.
type pacer struct {
	seen  progress
	debt  int64     // bytes that compactions must write before writers go on
	since time.Time // when the debt arose
}

// mustWait takes the depth of level 0 and the progress so far, and reports whether writers must wait.
func (p *pacer) mustWait(depth int, total progress, now time.Time) bool {
	if p.debt == 0 {
		p.since = now
	}

	ratio := int64(firstRatio + depth - pacedDepth)
	p.debt += ratio*(total.committed-p.seen.committed) - (total.compacted - p.seen.compacted)
	p.seen = total

	// Idle writers save up nothing, or their next burst would be unpaced.
	if p.debt < 0 || depth < pacedDepth || now.Sub(p.since) >= maxPause {
		p.debt = 0
	}
	return p.debt > 0 || depth >= congestedDepth
}
