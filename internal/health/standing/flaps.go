package standing

import (
	"maps"
	"time"

	"github.com/stelelog/stele/raftlog"
)

// steadyAfter is how long a member must stay up, or stay down, before it no longer counts as flapping.
const steadyAfter = time.Minute

// Flaps finds the members that keep going down and coming back. They may never be silent for long enough
// to be marked dead, so Losses does not see them. All times are monotonic.
type Flaps map[raftlog.NodeID]flap

type flap struct {
	outages int
	down    bool
	changed time.Time
}

// Observe notes which members are down now. It is due every few seconds, and may leave members out.
func (f Flaps) Observe(down map[raftlog.NodeID]bool, now time.Time) {
	maps.DeleteFunc(f, func(_ raftlog.NodeID, was flap) bool { return now.Sub(was.changed) >= steadyAfter })

	for node, isDown := range down {
		was := f[node]
		if isDown == was.down {
			continue
		}

		if isDown {
			was.outages++
		}
		f[node] = flap{outages: was.outages, down: isDown, changed: now}
	}
}

// Has reports whether a member was flapping at the last call of Observe. One outage is an ordinary restart.
func (f Flaps) Has(node raftlog.NodeID) bool { return f[node].outages > 1 }
