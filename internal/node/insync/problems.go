package insync

import (
	"errors"
	"time"

	"github.com/stelelog/stele/internal/health/problem"
)

// maxReasons bounds the reasons that a reporter remembers.
const maxReasons = 1024

// A reporter lists why a Check waits. Only Run uses it.
type reporter struct {
	list    *problem.List
	stalled *problem.Tracker
	reasons map[string]bool

	halted *problem.Tracker
	kind   *problem.Kind    // of halted
	facts  problem.Progress // of the halts in a row, whatever their kinds
}

func newReporter(list *problem.List) *reporter {
	return &reporter{
		list:    list,
		stalled: list.Track(problem.InSyncStalled),
		reasons: map[string]bool{},
		halted:  list.Track(nil),
	}
}

// noteWait records the result of an attempt. A reason counts what is left, so a new one is progress. One
// that returns is not, as when a member keeps failing.
func (r *reporter) noteWait(reason string) {
	if r.reasons[reason] {
		r.stalled.Fail(problem.Subject{}, errors.New(reason))
		return
	}

	if len(r.reasons) >= maxReasons {
		clear(r.reasons)
	}
	r.reasons[reason] = true
	r.stalled.End()
}

// noteHalt records the halt that a sample shows, or that it shows none.
func (r *reporter) noteHalt(h halt, now time.Time) {
	if h.kind != r.kind {
		r.halted.End()
		r.halted = r.list.Track(h.kind)
		r.kind = h.kind
	}
	if h.kind == nil {
		r.facts = problem.Progress{}
		return
	}

	r.facts.Fail(now, h.reason)
	r.halted.Set(problem.Subject{Node: r.list.Node()}, r.facts)
}

func (r *reporter) end() {
	r.stalled.End()
	r.halted.End()
}
