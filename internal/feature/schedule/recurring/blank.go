package recurring

import (
	"slices"

	"github.com/stelelog/stele/topic/record"
)

// IsBlank reports whether r has nothing of an application, like the record of a job's item. A service must read that
// item, but needs no right to view the job's topic.
func IsBlank(r record.Record) bool {
	ofApplication := func(h record.Header) bool { return h.Key != catchUpHeader }
	return len(r.Key) == 0 && len(r.Value) == 0 && !slices.ContainsFunc(r.Headers, ofApplication)
}
