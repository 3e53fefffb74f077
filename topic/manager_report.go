package topic

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/status"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/ext"
)

// moveSteps names the phases of a move on the status page.
var moveSteps = map[MovePhase]string{
	MoveStarted: "starting", MoveFills: "copying", MoveSwaps: "switching", MoveFinished: "finishing", MoveCancelled: "canceling",
}

// report describes the local replicas.
func (m *Manager) report() (r status.Report) {
	if err := m.MetadataDamage(); err != nil {
		r.Faults = append(r.Faults, status.Fault{Group: raftlog.MetadataGroup, Text: err.Error()})
	}
	for _, s := range m.Status() {
		r.Replicas++
		r.LogBytes += s.LogBytes
		if err := cmp.Or(s.Err, s.Damage); err != nil {
			r.Faults = append(r.Faults, status.Fault{Group: s.Group, Text: fmt.Sprintf("%.300s", err)})
		} else if s.RetentionWaits != "" {
			r.Faults = append(r.Faults, status.Fault{Group: s.Group, Text: fmt.Sprintf("retention is paused: %.300s", s.RetentionWaits)})
		}
		switch {
		case s.Err != nil:
		case s.Role.IsLeader():
			r.Leaders = append(r.Leaders, m.reportLeader(&s))
		case s.Leader != 0:
			r.Following = append(r.Following, s.Group)
		}
	}
	for _, mv := range m.Moves() {
		if mv.Phase != 0 {
			r.Moves = append(r.Moves, status.Move{Group: mv.Group, Step: moveSteps[mv.Phase] + ": " + mv.Why, Missing: mv.Missing})
		}
	}
	totals := m.QuarantineTotals()
	for _, kind := range slices.Sorted(maps.Keys(totals)) {
		r.Quarantine = append(r.Quarantine, status.Quarantine{Kind: kind, Dirs: totals[kind].Dirs, Bytes: totals[kind].Bytes})
	}
	return r
}

func (m *Manager) reportLeader(s *PartitionStatus) status.Leader {
	l := status.Leader{
		Group: s.Group, Term: s.Term, Start: s.Start, End: s.HighWatermark, Starting: !s.Readable,
		Bytes: s.LogBytes, Lag: s.Lag, Silent: s.Silent,
	}
	r := m.replica(address{Incarnation: s.Incarnation, Partition: s.Partition})
	for _, id := range [...]ext.ID{ext.Groups, ext.Queues} {
		if running, ok := m.ext.running.Load(serverKey{r, s.Term, id}); ok {
			if server, ok := running.(*extLeader).server.(status.Reporter); ok {
				server.Report(&l)
			}
		}
	}
	return l
}
